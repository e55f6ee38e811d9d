// Compressed point-to-point messages of a synchronisation rule: a codec, its buffers, and error feedback.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "comm/message/message_codec.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class WireCosts;

/// The size of a message with the parameters of `layout`.
[[nodiscard]] std::int64_t message_bytes(const WireCosts& wire, const SlotLayout& layout, std::int64_t step);
/// The start of a log note on the size of messages; empty without compression.
[[nodiscard]] std::string message_text(const SyncContext& site);

/// Arrays are f32 in the channel's layout. Functions enqueue on the channel's stream.
class DeltaChannel {
 public:
  DeltaChannel(const SyncContext& site, const SlotLayout& layout, Stream& stream);

  [[nodiscard]] const comm::MessagePlan& plan() const noexcept { return plan_; }
  /// Sets the step of the following calls.
  void begin(std::int64_t step) noexcept { step_ = step; }
  /// A message buffer, allocated on first use.
  [[nodiscard]] FlatSpan wire(int index);

  /// message = C(delta + residual). The residual becomes what was not sent, unless the step saw NaN or Inf.
  /// Overwrites `delta`. Equal inputs and keys give equal messages.
  void encode_delta(FlatSpan delta, FlatSpan residual, FlatSpan message, int key);
  /// message = C(target - copy), where `copy` is what the receiver holds. This difference includes all
  /// earlier errors, so it needs no residual. Overwrites `target`.
  void encode_change(FlatSpan target, FlatSpan copy, FlatSpan message, int key);
  /// to = base + decoded message. `base` may be `to`, or empty for zero.
  void decode(FlatSpan message, FlatSpan base, FlatSpan to);

 private:
  SyncContext site_;
  Stream& stream_;
  comm::MessagePlan plan_;
  std::unique_ptr<comm::MessageCodec> codec_;
  std::map<int, FlatArray> wires_;
  std::int64_t step_ = 0;
};

}  // namespace lockstep::trainer
