// What each compressor sends of one tensor when there is a single sender. All of them are contractive,
// E |x - decoded|^2 <= (1 - delta) |x|^2 with delta > 0, which error feedback needs to be stable.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string_view>

#include "comm/compress/compressor.h"

namespace lockstep::comm {

/// As MessageCodec, for a tensor and the gap after it. The caller clears the padding afterwards.
class TensorCodec {
 public:
  virtual ~TensorCodec() = default;
  virtual void encode(FlatSpan values, FlatSpan wire, std::uint32_t key, Stream& stream) = 0;
  virtual void add(FlatSpan wire, FlatSpan to, Stream& stream) = 0;
};

/// Describes a TensorCodec without allocating it.
struct TensorFormat {
  std::int64_t bytes = 0;
  double contraction = 1;  ///< an estimate of delta
  /// The context's group is the tensor alone. Null: the tensor is sent exactly.
  std::function<std::unique_ptr<TensorCodec>(const CompressorContext&)> make = {};
};

struct MessageForm {
  std::string_view compressor;
  Start start;
  TensorFormat (*format)(const Options& settings, const Slot& slot);
};

/// Throws Fault::config for a compressor that works on an optimizer's momentum.
[[nodiscard]] const MessageForm& message_form(std::string_view compressor);

}  // namespace lockstep::comm
