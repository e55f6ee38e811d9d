// The sockets of the heartbeat. The ranks form a ring in which each holds an idle TCP connection to the next.
// The operating system closes it when a process exits for any reason, and answers keepalive probes as long as
// the host is up, so a stopped or busy process is never mistaken for a failure. Connections outlast network
// outages. Failure notices are forwarded around the ring.
#pragma once

#include <array>
#include <atomic>
#include <cstdint>
#include <functional>
#include <optional>
#include <thread>
#include <vector>

namespace lockstep::comm {

/// A rank's listening address. Trivially copyable, so that it can be sent as bytes.
struct Contact {
  std::array<std::uint32_t, 8> addresses{};  ///< IPv4, in network order; 0: none
  std::uint16_t port = 0;                    ///< in network order; 0: it does not listen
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
};

/// A rank's position in the ring.
struct RingPlace {
  int rank = 0;
  int ranks = 1;
  Contact next;
  bool next_is_remote = false, previous_is_remote = false;  ///< on another host
  std::uint64_t secret = 0;  ///< shared by all ranks of the job; connections without it are rejected
  int probe_every_s = 1;
};

class Lifeline {
 public:
  /// Starts listening. `loopback`: only on that interface, for a previous rank on the same host.
  explicit Lifeline(bool loopback);
  Lifeline(const Lifeline&) = delete;
  Lifeline& operator=(const Lifeline&) = delete;
  ~Lifeline() { leave(false); }

  /// This rank's listening address.
  [[nodiscard]] const Contact& contact() const noexcept { return contact_; }
  /// Call once. Connects to the next rank in the background; if that fails, neither monitors the other.
  /// `lost` is called at most once, from the monitoring thread.
  void join(const RingPlace& place, std::function<void(const RankFailure&)> lost);
  /// Seconds since the host of the previous rank last answered a probe; 0 if it is not monitored.
  /// Thread-safe.
  [[nodiscard]] double previous_silent_s() const noexcept { return silent_s_; }
  /// Reports the previous rank as silent to all ranks. Thread-safe.
  void give_up_on_previous() noexcept { gave_up_ = true; }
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
  void measure_silence();
  void handle_failure(int rank, RankFailure::Kind kind, const Link* from);
  void stop_listening();
  void close(Link& link);
  void tell(const Link& link, Word word, int rank, RankFailure::Kind kind = RankFailure::Kind::ended) const;
  [[nodiscard]] std::optional<Message> receive(const Link& link) const;
  [[nodiscard]] int neighbour(const Link& link) const noexcept {
    return (place_.rank + (link.to_next ? 1 : place_.ranks - 1)) % place_.ranks;
  }

  Contact contact_;
  int listener_ = -1;
  int wake_ = -1;  ///< an eventfd that stops the thread
  RingPlace place_;
  std::optional<double> answered_s_;  ///< now_s() of the previous host's last answer
  std::atomic<double> silent_s_{0};
  std::atomic<bool> gave_up_{false};
  std::function<void(const RankFailure&)> lost_;
  std::vector<Link> links_;
  std::atomic<int> neighbours_{0};
  std::thread thread_;
};

}  // namespace lockstep::comm
