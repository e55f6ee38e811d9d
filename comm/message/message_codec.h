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

/// Tensors and warm-up steps that `options` leaves uncompressed are sent exactly. Copies `layout`.
[[nodiscard]] std::unique_ptr<MessageCodec> make_message_codec(const SlotLayout& layout, Device device,
                                                               const CompressionOptions& options);

}  // namespace lockstep::comm
