#include "comm/compress/cpu/block_codec.h"

#include <algorithm>

#include "comm/compress/cpu/host_codec.h"

namespace lockstep::comm {
namespace {

constexpr int kLargestBlock = 1024;

class BlockCodec final : public HostCodec {
 public:
  BlockCodec(const BlockLoops& loops, const BlockFormat& format) : loops_(loops), format_(format) {}

  std::int64_t grain() const noexcept override { return loops_.shape.block; }
  std::int64_t payload(std::int64_t count) const noexcept override { return loops_.shape.payload(count); }

  void encode_part(const float* x, Range part, Payload wire, Draws draws) const override {
    const std::int64_t whole = part.count / loops_.shape.block, done = whole * loops_.shape.block;
    const auto encode_blocks = [&](const float* from, std::int64_t first, std::int64_t blocks) {
      const BlockShape::Places to = places(wire, part.first + first);
      loops_.encode(from, blocks, to.scales, to.codes, format_, draws.key,
                    static_cast<std::uint32_t>(draws.first + first));
    };
    encode_blocks(x, 0, whole);
    if (done == part.count) return;
    float last[kLargestBlock] = {};
    std::copy(x + done, x + part.count, last);
    encode_blocks(last, done, 1);
  }

  void decode_part(Payload wire, Range part, float* out, Into into) const override {
    const std::int64_t whole = part.count / loops_.shape.block, done = whole * loops_.shape.block;
    const auto decode_blocks = [&](std::int64_t first, std::int64_t blocks, float* to) {
      const BlockShape::Places from = places(wire, part.first + first);
      loops_.decode(from.scales, from.codes, blocks, to, into == Into::add, format_);
    };
    decode_blocks(0, whole, out);
    if (done == part.count) return;
    float last[kLargestBlock] = {};
    if (into == Into::add) std::copy(out + done, out + part.count, last);
    decode_blocks(done, 1, last);
    std::copy_n(last, part.count - done, out + done);
  }

 private:
  /// Of the block that starts with value `first`.
  [[nodiscard]] BlockShape::Places places(Payload wire, std::int64_t first) const {
    const BlockShape::Places all = loops_.shape.places(wire.bytes, wire.count);
    const std::int64_t before = first / loops_.shape.block;
    return {all.scales + before, all.codes + before * loops_.shape.block_bytes};
  }

  BlockLoops loops_;
  BlockFormat format_;
};

}  // namespace

std::unique_ptr<Codec> make_block_codec(const BlockLoops& loops, const BlockFormat& format) {
  return std::make_unique<BlockCodec>(loops, format);
}

}  // namespace lockstep::comm
