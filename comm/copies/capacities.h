// Predicts the length of one source's codes. NCCL needs the size of a message on the host, before the GPU has
// written it. So a message gets the length that its part had in an earlier step, and a margin. The source and
// its keepers predict from the same complete rounds, and so agree without waiting.
//
// Parts of each size have a sequence of their own, so that an occasional other call does not shift it.
#pragma once

#include <cstdint>
#include <deque>
#include <map>

namespace lockstep::comm::copies {

class Capacities {
 public:
  /// Returns the capacity for the next part, which has `size` bytes. It is a multiple of 16, or that of the
  /// longest code.
  [[nodiscard]] std::int64_t next(std::int64_t size);
  /// Takes the true lengths, in the order of next().
  void record(std::int64_t size, std::int64_t length);
  /// Begins a round. All lengths have been recorded, except those of the last `open_rounds`.
  void end_round(int open_rounds);

 private:
  struct Sequence {
    std::deque<std::int64_t> lengths;  ///< from part `first` on
    std::int64_t first = 0, parts = 0;
    std::int64_t known = 0;         ///< the parts of the complete rounds
    std::deque<std::int64_t> ends;  ///< `parts` at the end of the latest rounds
    std::int64_t period = 0;        ///< the parts of a step
    std::int64_t idle_rounds = 0;
    void end_round(int open_rounds);
  };
  std::map<std::int64_t, Sequence> sequences_;  ///< by size
};

}  // namespace lockstep::comm::copies
