// The roles and messages of asynchronous training.
//
// leader: the first rank of a group, which communicates for it. server: holds the current values of some
// parameter tensors. coordinator: hands out the data, on rank 0. ticket: the consecutive batches from which a
// group computes one update. version: how many updates a server has applied since the last barrier. barrier:
// a step at which all groups have finished their tickets, for an evaluation or a checkpoint.
#pragma once

#include <cstdint>
#include <cstring>
#include <vector>

#include "comm/compress/options.h"
#include "trainer/optim/state_range.h"
#include "trainer/sync/outer_step.h"

namespace lockstep::trainer {

struct AsyncPlan {
  struct Group {
    int leader = 0;
    std::int64_t microbatches = 1;  ///< per local step
  };
  struct Server {
    int rank = 0;
    StateRange range = {};
  };
  std::vector<Group> groups;
  std::vector<Server> servers;
  std::int64_t per_step = 1;   ///< microbatches in a global batch
  std::int64_t period = 1;     ///< local steps per ticket
  std::int64_t staleness = 0;  ///< the bound; at least groups - 1
  OuterRule outer = {};
  float look_ahead = 0;  ///< see ServerClient::push()
  comm::CompressionOptions compression = {};
  double deadline_s = 0;

  /// Longer than a server's own deadline, because its report identifies the group that is late.
  [[nodiscard]] double reply_deadline_s() const noexcept { return 2 * deadline_s; }
};

struct Ticket {
  std::size_t group = 0;
  std::int64_t first = 0;  ///< microbatch index, as in data::Loader::append()
  std::int64_t steps = 0;
  /// By server: the version that the update was applied to, or in a replay must be applied to.
  std::vector<std::int64_t> versions = {};
};

inline constexpr int kServicePort = 0, kLeaderPort = 1;

enum class MessageKind : std::uint8_t {
  push,     ///< to a server, with a parameter delta
  values,   ///< its reply, with the new parameters
  request,  ///< to the coordinator
  tickets,  ///< its reply
  report,   ///< to the coordinator, with the finished ticket
  leave,    ///< to both: the group has reached the barrier
};

/// Reasons for an early barrier, as bits.
inline constexpr std::int64_t kWantsStop = 1, kWantsSave = 2, kSawNonfinite = 4;

struct alignas(16) MessageHeader {
  MessageKind kind = MessageKind::push;
  std::size_t sender = 0;      ///< index of the group or server
  std::int64_t first = 0;      ///< of the ticket
  std::int64_t version = -1;   ///< see Ticket; -1: any
  std::int64_t staleness = 0;  ///< in a report: the largest on any server
  std::int64_t flags = 0;
  std::int64_t queued = 0;  ///< in a request: tickets that the group has not started
  std::int64_t end = 0;     ///< the microbatch after the ticket; in a reply, after all that were applied
  float loss = 0, gradient_norm = 0;
};

/// A header and a payload.
struct AsyncMessage {
  static constexpr std::size_t kHeaderWords = sizeof(MessageHeader) / sizeof(std::int64_t);
  std::vector<std::int64_t> words;

  [[nodiscard]] static AsyncMessage of(const MessageHeader& header, std::int64_t payload_bytes = 0) {
    AsyncMessage message{
        std::vector<std::int64_t>(kHeaderWords + static_cast<std::size_t>(payload_bytes + 7) / 8)};
    std::memcpy(message.words.data(), &header, sizeof header);
    return message;
  }
  [[nodiscard]] MessageHeader header() const {
    MessageHeader header;
    std::memcpy(static_cast<void*>(&header), words.data(), sizeof header);
    return header;
  }
  [[nodiscard]] FlatSpan payload(Dtype dtype, std::int64_t count) {
    return {words.data() + kHeaderWords, count, dtype};
  }

  void append(const Ticket& ticket) {
    for (const std::int64_t word : {ticket.first, ticket.steps, std::ssize(ticket.versions)})
      words.push_back(word);
    words.insert(words.end(), ticket.versions.begin(), ticket.versions.end());
  }
  [[nodiscard]] std::vector<Ticket> tickets(std::size_t group) const {
    std::vector<Ticket> found;
    for (auto at = words.begin() + kHeaderWords; at != words.end(); at += 3 + at[2])
      found.push_back({group, at[0], at[1], {at + 3, at + 3 + at[2]}});
    return found;
  }
};

}  // namespace lockstep::trainer
