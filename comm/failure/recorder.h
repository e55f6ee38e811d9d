// A rank's flight recorder: its last 1000 collectives, dumped when a job fails. It records the positions that
// ranks publish, so it covers MPI, NCCL and mapped memory alike.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "comm/failure/report.h"
#include "comm/failure/stacks.h"

namespace lockstep::comm {

/// A collective as this rank saw it.
struct Call {
  int transport = 0;
  Position position;
  std::int64_t began_ns = 0;  ///< by the steady clock
  std::int64_t left_ns = 0;   ///< when its latest transfer finished; 0: not yet
};

/// Used by one thread at a time.
class Recorder {
 public:
  static constexpr std::size_t kCalls = 1000;

  /// Records this rank's position. All rounds of a collective count as one call.
  void note(int transport, const Position& position);
  /// Null: none yet.
  [[nodiscard]] const Call* latest(int transport) const noexcept;
  /// The call with this sequence number; null if not reached yet or already overwritten.
  [[nodiscard]] const Call* find(int transport, std::int64_t sequence) const noexcept;
  void each_latest(const std::function<void(const Call&)>& look) const;
  /// Oldest first.
  [[nodiscard]] std::vector<Call> calls() const;

 private:
  [[nodiscard]] Call* lookup(int transport, std::int64_t sequence) noexcept;
  std::vector<Call> ring_;
  std::int64_t noted_ = 0;            ///< total calls recorded
  std::vector<std::int64_t> latest_;  ///< per transport: `noted_` after its latest call; 0: none
};

/// JSON Lines: this rank, then every call, then every thread with its stack trace.
[[nodiscard]] std::string record_text(int rank, const std::vector<Call>& calls,
                                      const std::vector<ThreadStack>& stacks);

}  // namespace lockstep::comm
