// The host's codecs for the Python package, on the memory of its tensors. See normalised_blocks.h and
// differences.h in comm/compress/cpu.
#include "comm/compress/cpu/differences.h"
#include "comm/compress/cpu/normalised_blocks.h"

using namespace lockstep;

extern "C" void lockstep_private_encode_normalised(const float* values, std::int64_t count,
                                                   const comm::NormalisedBlocks* blocks) {
  comm::encode_normalised(values, count, *blocks);
}

/// Adds the decoded blocks to `sums`.
extern "C" void lockstep_private_decode_normalised(float* sums, std::int64_t count,
                                                   const comm::NormalisedBlocks* blocks) {
  comm::decode_normalised(*blocks, sums, count, comm::Codec::Into::add);
}

extern "C" void lockstep_private_update_squares(const float* sums, std::int64_t count, std::uint16_t* squares,
                                                std::uint16_t* before, int age) {
  comm::update_squares(sums, count, squares, before, age);
}

extern "C" std::size_t lockstep_private_encode_difference(const std::byte* now, std::size_t size,
                                                          const std::byte* old, int width, std::byte* code) {
  return comm::encode_difference({now, size}, old, width, code);
}

extern "C" void lockstep_private_apply_difference(std::byte* array, std::size_t size, const std::byte* code,
                                                  int width) {
  comm::apply_difference(code, width, {array, size});
}

extern "C" std::uint64_t lockstep_private_copy_checksum(const std::byte* array, std::size_t size) {
  return comm::copy_checksum({array, size});
}
