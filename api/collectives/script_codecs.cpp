// The host's codecs for the Python package, on the memory of its tensors. See script_kernels.h and
// differences.h in comm/compress/cpu.
#include "comm/compress/cpu/differences.h"
#include "comm/compress/cpu/script_kernels.h"

using namespace lockstep;

extern "C" void lockstep_private_encode(const comm::script::Job* job) { comm::script::encode_on_host(*job); }

extern "C" void lockstep_private_decode(const comm::script::Job* job) { comm::script::decode_on_host(*job); }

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
