// What ranks tell about themselves, and the sentence that an expired deadline becomes: operation, sequence,
// bucket, bytes, seconds, the ranks that did not answer, and where they are.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <exception>
#include <initializer_list>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "comm/transport.h"
#include "core/dtype.h"
#include "core/error.h"

namespace lockstep::comm {

/// Where a rank is on one transport. Trivially copyable: ranks send it as bytes.
struct Position {
  std::array<char, 48> name{};  ///< of the latest operation, zero-terminated
  std::int64_t sequence = 0;    ///< of the latest operation; 0: none yet
  std::int64_t bucket = -1;
  std::int64_t bytes = 0;   ///< of the whole operation
  std::int32_t inside = 0;  ///< 1: in a transfer of it now
  std::int32_t dtype = -1;  ///< a Dtype; -1: not known
  std::int32_t group = 0;   ///< the first rank that takes part: groups run independently of each other
  /// Elements of the whole operation, bytes where the type is not known.
  [[nodiscard]] std::int64_t count() const noexcept;
  friend bool operator==(const Position&, const Position&) = default;
};
[[nodiscard]] Position position_in(const Operation& operation, bool inside,
                                   std::optional<Dtype> dtype = {}) noexcept;

/// True when two ranks' calls of one sequence number belong together: the same operation, type, count and
/// bucket. Point-to-point messages may differ in what they carry, and groups in everything.
[[nodiscard]] bool same_call(const Position& one, const Position& other) noexcept;
/// The same for calls that belong together, in 15 bits; of all point-to-point messages, too.
[[nodiscard]] int signature_of(const Position& position) noexcept;
/// "ring all-reduce of 1000 f32 (bucket 3)".
[[nodiscard]] std::string call_text(const Position& position);

/// The positions of consecutive ranks; empty for a rank that did not answer. Most ranks of a job are in the
/// same few calls, so each distinct position is stored once.
class RankPositions {
 public:
  RankPositions() = default;
  RankPositions(std::initializer_list<std::optional<Position>> positions);
  /// The inverse of bytes().
  [[nodiscard]] static RankPositions from_bytes(const std::string& bytes);

  [[nodiscard]] std::size_t size() const noexcept { return indices_.size(); }
  /// Empty also beyond size().
  [[nodiscard]] std::optional<Position> operator[](std::size_t rank) const;
  /// Grows if necessary.
  void set(std::size_t rank, const std::optional<Position>& position);
  [[nodiscard]] std::string bytes() const;

 private:
  std::vector<Position> distinct_;
  std::vector<std::uint32_t> indices_;  ///< by rank: 1 + an index of `distinct_`, or 0
};

/// A report describes at most this many ranks.
inline constexpr std::size_t kDescribedRanks = 8;

/// A wait that expired on `rank`.
struct Expired {
  int rank = 0;
  Operation operation;
  double waited_s = 0;
  std::vector<int> waiting_for = {};  ///< peers whose part of this transfer is outstanding
  RankPositions positions = {};
  std::map<int, std::string> places = {};  ///< of some ranks: "n2, process 4711"
  std::map<int, std::string> doing = {};   ///< of some ranks: what their threads are in
};

/// The ranks to blame: those that did not answer, are behind, or are in another operation of the same
/// sequence number; when there is none, the peers that were waited for. Who does not answer is to blame also
/// outside the operation's group: some of the group may wait for it in another one. If a report cannot
/// describe them all, silent ranks come first, then those that are furthest behind.
[[nodiscard]] std::vector<int> missing_ranks(const Expired& expired);

/// Thrown when a deadline expired.
class DeadlineExpired : public Error {
 public:
  explicit DeadlineExpired(const Expired& expired);
};

/// Thrown when ranks call different collectives where they should call the same: names who calls what.
class CallsDiffer : public Error {
 public:
  explicit CallsDiffer(const Expired& expired);
};
/// CallsDiffer where positions show that, else DeadlineExpired.
[[nodiscard]] Error failure_of(const Expired& expired);

/// Thrown inside a transport when what came from `peer` belongs to another call: the transport then asks who
/// calls what.
struct OtherCall : std::exception {
  explicit OtherCall(int rank) : peer(rank) {}
  int peer;
};

/// A place on the job's board for one transport.
class Watchpost {
 public:
  virtual ~Watchpost() = default;
  /// Where this rank is. Any thread.
  virtual void publish(const Position& position) = 0;
  /// Asks the other ranks where they are and makes the report of a wait of `waited_s` that expired in
  /// `operation`. Blocks for some seconds. Any thread. Afterwards the job can only end.
  [[nodiscard]] virtual Error report(const Operation& operation, double waited_s) = 0;
  /// True when waiting is no use any more: a peer is gone or calls something else. Cheap; any thread.
  [[nodiscard]] virtual bool hopeless() const noexcept { return false; }
};

/// Thrown when a wait was cut short because a peer failed: never the root cause.
class PeerFailed : public Error {
 public:
  using Error::Error;
};

/// "rank 2", "ranks 2, 5 and 7", "ranks 0, 1, 2, 3, 4, 5, 6, 7 and 92 more".
[[nodiscard]] std::string rank_list(const std::vector<int>& ranks);

}  // namespace lockstep::comm
