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
  /// `values`: the parameters at the barrier. `unsent`: the group's error-feedback residual, which must
  /// outlive the client, like `plan` and `stream`.
  ///
  /// From now on `values` include the residual. Otherwise the group would make the unsent progress again and
  /// again, and overshoot once it is sent.
  ServerClient(const AsyncPlan& plan, const SlotLayout& layout, FlatSpan values, FlatSpan unsent,
               Stream& stream);

  /// With d = the group's share of a step * (parameters read - `values`), sends d + look_ahead * (d -
  /// previous d). The servers thus anticipate the part of each group's next delta that its momentum already
  /// determines, as in DANA (Hakimi et al., "Taming Momentum in a Distributed Asynchronous Environment",
  /// 2019).
  void push(const Ticket& ticket, FlatSpan values, comm::Mailbox& mailbox);
  /// Takes one server's reply into `values`.
  void pull(AsyncMessage& reply, FlatSpan values);
  /// At a barrier: removes the look-ahead from the servers' state, so that it need not be saved.
  void undo_look_ahead(FlatSpan values, FlatSpan momentum);

 private:
  [[nodiscard]] FlatSpan wire(std::int64_t bytes);

  const AsyncPlan& plan_;
  Stream& stream_;
  std::vector<std::unique_ptr<comm::MessageCodec>> codecs_;  ///< by server; empty: no compression
  FlatSpan unsent_;
  FlatArray read_, delta_, wire_;
};

}  // namespace lockstep::trainer
