// Detects a failed rank within seconds. The ranks form a ring in which each holds an idle connection to the
// next. The operating system closes it when a process exits for any reason, and times it out when a host
// stops responding. A stopped or busy process keeps its connection, so it is never mistaken for a failure.
// Failure notices are forwarded around the ring.
#pragma once

#include <array>
#include <atomic>
#include <cstdint>
#include <functional>
#include <optional>
#include <thread>
#include <vector>

namespace lockstep::comm {

/// A rank's listening address. Trivially copyable, so that it can be all-gathered.
struct Contact {
  std::array<char, 64> host{};               ///< name of the machine, zero-terminated
  std::array<std::uint32_t, 8> addresses{};  ///< IPv4, in network order; 0: none
  std::int32_t node = 0;                     ///< ranks with equal numbers share a machine
  std::int32_t process = 0;
  std::uint16_t port = 0;  ///< in network order; 0: it does not listen
};

/// A failed rank.
struct RankFailure {
  enum class Kind : std::int32_t {
    ended,   ///< its process terminated without notice
    silent,  ///< its host does not respond
    failed,  ///< it exited with an error, which it reports itself
  };
  int rank = 0;
  Kind kind = Kind::ended;
  bool mine = false;  ///< this rank should report the failure; true on at most one rank
};

class Lifeline {
 public:
  /// Seconds without a response before a host counts as failed; transient network faults are shorter.
  static constexpr int kHostTimeout_s = 15;

  /// Starts listening. `alone`: all ranks are on this machine, so only the loopback interface is used.
  explicit Lifeline(bool alone);
  Lifeline(const Lifeline&) = delete;
  Lifeline& operator=(const Lifeline&) = delete;
  ~Lifeline() { leave(false); }

  /// This rank's listening address.
  [[nodiscard]] const Contact& contact() const noexcept { return contact_; }
  /// Call once. Connects to the next rank in the background; if that fails, neither monitors the other.
  /// `secret` is shared by all ranks of the job, and connections without it are rejected. `lost` is called at
  /// most once, from the monitoring thread.
  void join(int rank, std::vector<Contact> contacts, std::uint64_t secret,
            std::function<void(const RankFailure&)> lost);
  /// Announces a clean exit or, with `failed`, an exit with an error. Later failures are not reported. Does
  /// not block.
  void leave(bool failed);
  /// Number of connected neighbours, 0 to 2. Thread-safe.
  [[nodiscard]] int neighbours() const noexcept { return neighbours_; }

 private:
  enum class Word : std::int32_t { hello, goodbye, loss };
  struct Message {
    std::uint64_t secret = 0;
    Word word = Word::hello;
    std::int32_t rank = 0;  ///< the sender, or the failed rank
    RankFailure::Kind kind = RankFailure::Kind::ended;
    std::int32_t unused = 0;
  };
  enum class Stage { calling, greeting, met };
  /// A connection to a neighbour, possibly not yet verified.
  struct Link {
    int socket = -1;
    bool to_next = false;  ///< outgoing connection to the next rank; otherwise incoming
    Stage stage = Stage::calling;
  };

  void serve();
  void call_next();
  void accept_connection();
  void attend(Link& link);
  void meet(Link& link);
  void hear(Link& link);
  void handle_failure(int rank, RankFailure::Kind kind, const Link& from);
  void stop_listening();
  void close(Link& link);
  void tell(const Link& link, Word word, int rank, RankFailure::Kind kind = RankFailure::Kind::ended) const;
  [[nodiscard]] std::optional<Message> receive(const Link& link) const;
  [[nodiscard]] int ranks() const noexcept { return static_cast<int>(contacts_.size()); }
  [[nodiscard]] int neighbour(const Link& link) const noexcept {
    return (rank_ + (link.to_next ? 1 : ranks() - 1)) % ranks();
  }

  Contact contact_;
  int listener_ = -1;
  int wake_ = -1;  ///< an eventfd that stops the thread
  int rank_ = 0;
  std::vector<Contact> contacts_;
  std::uint64_t secret_ = 0;
  std::function<void(const RankFailure&)> lost_;
  std::vector<Link> links_;
  std::atomic<int> neighbours_{0};
  std::thread thread_;
};

}  // namespace lockstep::comm
