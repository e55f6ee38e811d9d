// A leader's side of the parameter servers: turns its group's progress into deltas, and replies into
// parameters.
#pragma once

#include <memory>
#include <vector>

#include "comm/mailbox.h"
#include "comm/message/message_codec.h"
#include "trainer/sync/async/protocol.h"

namespace lockstep::trainer {

/// All calls block. Arrays are on the device of `stream`.
class ServerClient {
 public:
  /// `values`: the parameters at the barrier. `plan` and `stream` must outlive it.
  ServerClient(const AsyncPlan& plan, const SlotLayout& layout, FlatSpan values, Stream& stream);

  /// With d = the group's share of a step * (parameters read - `values`), sends d + look_ahead * (d -
  /// previous d). The servers thus anticipate the part of each group's next delta that its momentum already
  /// determines, as in DANA (Hakimi et al., "Taming Momentum in a Distributed Asynchronous Environment",
  /// 2019).
  void push(const Ticket& ticket, FlatSpan values, comm::Mailbox& mailbox);
  /// Takes one server's reply into `values`.
  void pull(AsyncMessage& reply, FlatSpan values);
  /// At a barrier: applies the compression residual as a server would, and takes the look-ahead back, so that
  /// neither has to be saved.
  void flush(FlatSpan values, FlatSpan momentum);

 private:
  [[nodiscard]] FlatSpan wire(std::int64_t bytes);

  const AsyncPlan& plan_;
  Stream& stream_;
  std::vector<std::unique_ptr<comm::MessageCodec>> codecs_;  ///< by server; empty: no compression
  FlatArray read_, unsent_, delta_, wire_;
};

}  // namespace lockstep::trainer
