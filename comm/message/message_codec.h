// Compression of a point-to-point message, such as a parameter delta. The codec has no state: encode() leaves
// what it did not send in the array, and the caller adds the next delta to that residual (error feedback).
#pragma once

#include <cstdint>
#include <memory>

#include "comm/compress/options.h"
#include "core/device/stream.h"
#include "core/tensor/parameters.h"

namespace lockstep::comm {

/// Used by one stream at a time. Arrays are f32 in the codec's layout, and wires are u8 of size bytes(step).
/// Both start at multiples of 16 bytes. Values must be finite, and padding stays zero.
class MessageCodec {
 public:
  virtual ~MessageCodec() = default;
  [[nodiscard]] virtual std::int64_t bytes(std::int64_t step) const = 0;
  /// Enqueues wire = payload of `values`, and values -= decoded payload. `key` seeds any random choices.
  virtual void encode(FlatSpan values, FlatSpan wire, std::int64_t step, std::uint64_t key,
                      Stream& stream) = 0;
  /// Enqueues to += decoded payload. Any codec with the same layout and options can decode it, on any device.
  virtual void add(FlatSpan wire, FlatSpan to, std::int64_t step, Stream& stream) = 0;
};

/// What a codec sends.
struct MessagePlan {
  std::int64_t exact_steps = 0;       ///< of the uncompressed warm-up
  std::int64_t exact_bytes = 0;       ///< of the array; no message is larger
  std::int64_t compressed_bytes = 0;  ///< a multiple of 16
  double contraction = 1;  ///< estimated fraction of a tensor's squared norm that is sent, at least

  [[nodiscard]] std::int64_t bytes(std::int64_t step) const noexcept {
    return step < exact_steps ? exact_bytes : compressed_bytes;
  }
  [[nodiscard]] bool compresses(std::int64_t step) const noexcept { return bytes(step) < exact_bytes; }
};

/// Allocates no arrays. `auto` counts as `none`. Throws Fault::config for a compressor that works on an
/// optimizer's momentum.
[[nodiscard]] MessagePlan plan_message(const SlotLayout& layout, const CompressionOptions& options);

/// Tensors and warm-up steps that `options` leaves uncompressed are sent exactly. Copies `layout`.
[[nodiscard]] std::unique_ptr<MessageCodec> make_message_codec(const SlotLayout& layout, Device device,
                                                               const CompressionOptions& options);

}  // namespace lockstep::comm
