// A parameter server between two barriers. It applies deltas in the order of their arrival, and defers one
// only if another group's update could otherwise exceed the staleness bound. Servers decide independently and
// cannot deadlock: an update waits only for groups that read earlier than its own group did.
#pragma once

#include <functional>
#include <list>
#include <memory>
#include <optional>
#include <vector>

#include "comm/message/message_codec.h"
#include "trainer/sync/async/protocol.h"

namespace lockstep::trainer {

class ParameterServer {
 public:
  using Reply = std::function<void(std::size_t group, AsyncMessage message)>;

  /// Copies its range of `values` and `momentum` (which may be empty). `plan` must outlive it.
  ParameterServer(const AsyncPlan& plan, std::size_t index, const SlotLayout& layout, FlatSpan values,
                  FlatSpan momentum);

  /// Takes a push or leave message, and applies every update that is now admissible. Replies carry `flags`.
  void receive(AsyncMessage message, std::int64_t flags, const Reply& reply);
  /// The group that deferred updates are waiting for, if there are any.
  [[nodiscard]] std::optional<std::size_t> awaited() const;
  /// Copies its range back.
  void store(FlatSpan values, FlatSpan momentum) const;

 private:
  struct Reader {
    std::optional<std::int64_t> version = 0;  ///< that the group read; none after it has left
    FlatArray mirror;                         ///< with compression: the values that it has decoded
  };

  [[nodiscard]] bool admissible(const MessageHeader& push) const;
  void apply(AsyncMessage& push);
  [[nodiscard]] AsyncMessage reply_to(const MessageHeader& push, std::int64_t flags);

  const AsyncPlan& plan_;
  std::size_t index_;
  StateRange range_;
  std::unique_ptr<comm::MessageCodec> codec_;  ///< null: no compression
  FlatArray values_, momentum_, work_;
  std::vector<Reader> readers_;
  std::list<AsyncMessage> deferred_;
  std::int64_t version_ = 0;
  std::int64_t end_ = 0;  ///< see MessageHeader
  std::unique_ptr<Stream> stream_;
};

}  // namespace lockstep::trainer
