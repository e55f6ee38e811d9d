// Who comes last to the exchange of gradients, and what that costs the others. The rank that comes last waits
// least: what the others wait longer than it, they wait for it. Each rank notes its own waits, and ranks
// compare them only where they meet anyway.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "comm/collectives.h"

namespace lockstep::trainer {

/// One step of one rank.
struct StepWait {
  float seconds = 0;
  float waited_s = 0;  ///< for the others' gradients
};

/// What the others waited for one rank.
struct Latecomer {
  int rank = 0;
  std::int64_t steps = 0;  ///< in which it came last, and cost the others a hundredth of the step
  double cost_s = 0;       ///< that another rank waited for it, on average, in all steps together
};

/// Some steps, and who was late in them.
struct Lateness {
  std::int64_t steps = 0;
  double seconds = 0;            ///< that the steps took
  std::vector<Latecomer> ranks;  ///< by rank
  Lateness& operator+=(const Lateness& more);
  /// Who cost the others most comes first; only who cost something, and at most so many.
  [[nodiscard]] std::vector<Latecomer> worst(std::size_t count) const;
  /// Of the steps: in which it came last.
  [[nodiscard]] double share(const Latecomer& late) const noexcept;
  /// What the others waited for it, in each step on average.
  [[nodiscard]] double cost_ms(const Latecomer& late) const noexcept;
};

/// `waits`: by rank, then by step; as many steps for each.
[[nodiscard]] Lateness lateness_of(const std::vector<std::vector<StepWait>>& waits);

/// "rank 2 on n2 came last in 80 % of 400 steps: the others waited 12.1 ms a step for it (9 %)".
[[nodiscard]] std::string late_text(const Latecomer& late, const std::string& host, const Lateness& in);

class Latecomers {
 public:
  /// The share of a step from which on a rank that is mostly the last is worth a note.
  static constexpr double kNotable = 0.05;

  /// This rank has done a step.
  void note(const StepWait& wait);
  /// Collective; where ranks wait for each other anyway. A sentence when one rank has been late persistently
  /// since it was called last, and that was not said before; else empty. The same on all ranks.
  [[nodiscard]] std::string compare(comm::Control& control);
  /// Of all steps that were compared.
  [[nodiscard]] const Lateness& so_far() const noexcept { return so_far_; }

 private:
  std::vector<StepWait> waits_;
  bool warm_ = false;  ///< the first step of the process is done
  Lateness so_far_;
  std::vector<int> named_;
};

}  // namespace lockstep::trainer
