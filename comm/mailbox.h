// Host messages that the receiver does not expect in any particular order, as a parameter server needs them.
// A rank has several ports. Messages from one rank to one port keep their order.
#pragma once

#include <array>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <functional>
#include <mutex>
#include <optional>
#include <string_view>
#include <utility>
#include <vector>

namespace lockstep::comm {

class Deadline;
struct Operation;

struct Mail {
  int from = 0;
  std::vector<std::int64_t> words;
};

/// The messages that have arrived at one rank. Thread-safe.
class Inbox {
 public:
  static constexpr int kPorts = 2;
  void put(int port, Mail mail);
  [[nodiscard]] std::optional<Mail> take(int port, std::chrono::microseconds timeout);

 private:
  std::mutex mutex_;
  std::condition_variable arrived_;
  std::array<std::deque<Mail>, kPorts> ports_;
};

/// Thread-safe. Created by World::mailbox().
class Mailbox {
 public:
  struct Wait {
    std::string_view name;   ///< for the report of a timeout
    std::vector<int> peers;  ///< likewise: the ranks that are expected to send
    double deadline_s = 0;
    std::function<bool()> cancelled = {};  ///< optional; polled
  };

  /// For a simulated link: `hold` gets each message with the sender's `clock` at the time of sending.
  struct Delay {
    std::function<std::int64_t()> clock;
    std::function<void(const Mail&, std::int64_t)> hold;
  };

  virtual ~Mailbox() = default;
  /// Call it on all ranks, before the first message.
  void set_delay(Delay delay) { delay_ = std::move(delay); }
  /// Returns at once. The transfer progresses while this rank communicates in any way.
  void send(int to, int port, std::vector<std::int64_t> words);
  /// Blocks for the next message; none if cancelled. Throws Fault::communication on a timeout or a lost rank.
  [[nodiscard]] std::optional<Mail> receive(int port, const Wait& wait);
  /// To other ranks.
  [[nodiscard]] std::int64_t sent_bytes() const noexcept { return sent_bytes_; }
  [[nodiscard]] int rank() const noexcept { return rank_; }

 protected:
  explicit Mailbox(int rank) : rank_(rank) {}
  [[nodiscard]] virtual Inbox& inbox() = 0;
  /// Sends to another rank.
  virtual void post(int /*to*/, int /*port*/, std::vector<std::int64_t>&& /*words*/) {}
  /// Moves complete messages into the inbox. Returns whether a transfer is in flight.
  virtual bool progress() { return false; }
  /// Throws if waiting any longer is pointless.
  virtual void check(const Operation& /*operation*/, const Deadline& /*deadline*/,
                     const std::vector<int>& /*peers*/) {}

 private:
  int rank_;
  Delay delay_;
  std::atomic<std::int64_t> sent_bytes_{0};
};

}  // namespace lockstep::comm
