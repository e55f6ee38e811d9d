// Straggler detection. The last rank to reach the gradient all-reduce waits least, and the extra wait of the
// other ranks is attributed to it. Each rank records its own wait times; they are compared only at existing
// synchronisation points.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "comm/collectives.h"

namespace lockstep::trainer {

/// The fraction of steps in which a rank must be last to be reported. Of two equal ranks, each is last in
/// half.
inline constexpr double kPersistentStraggler = 0.75;

/// One step of one rank.
struct StepWait {
  float seconds = 0;
  float waited_s = 0;  ///< wait for the other ranks' gradients
};

/// The delay that one rank caused.
struct StragglerCost {
  int rank = 0;
  std::int64_t steps = 0;  ///< steps in which it was last and cost the others 1 % of the step
  double cost_s = 0;       ///< total wait for it, averaged over the other ranks
};

/// Straggler statistics over a range of steps.
struct StragglerStatistics {
  std::int64_t steps = 0;
  double seconds = 0;                ///< total duration of the steps
  std::vector<StragglerCost> ranks;  ///< by rank
  StragglerStatistics& operator+=(const StragglerStatistics& more);
  /// Up to `count` ranks that caused a delay, sorted by decreasing delay.
  [[nodiscard]] std::vector<StragglerCost> worst(std::size_t count) const;
  /// The fraction of steps in which this rank was last.
  [[nodiscard]] double share(const StragglerCost& late) const noexcept;
  /// The other ranks' mean wait for this rank, per step.
  [[nodiscard]] double cost_ms(const StragglerCost& late) const noexcept;
};

/// Collective. `waits` are this rank's, by step; all ranks have the same number of steps.
[[nodiscard]] StragglerStatistics straggler_statistics(const std::vector<StepWait>& waits,
                                                       comm::Control& control);

/// "rank 2 on n2 was the straggler in 80 % of 400 steps: the other ranks waited 12.1 ms per step ...".
[[nodiscard]] std::string straggler_text(const StragglerCost& late, const std::string& host,
                                         const StragglerStatistics& in);

class StragglerDetector {
 public:
  /// A persistent straggler is reported once it costs this fraction of the step time.
  static constexpr double kNotable = 0.05;

  /// `advice` is appended to the notes, unless it is empty.
  explicit StragglerDetector(std::string advice = {}) : advice_(std::move(advice)) {}

  /// Records a step of this rank. Local steps, which are not `synchronised`, share the wait that ends their
  /// period.
  void note(const StepWait& wait, bool synchronised = true);
  /// Collective; call at an existing synchronisation point. Returns a note if a rank not yet reported has
  /// been a persistent straggler since the last call; otherwise empty. With local steps, calls are pooled
  /// until they cover several periods. The result is the same on all ranks.
  [[nodiscard]] std::string compare(comm::Control& control);
  /// Totals over all steps compared so far.
  [[nodiscard]] const StragglerStatistics& so_far() const noexcept { return so_far_; }

 private:
  std::string advice_;
  std::vector<StepWait> waits_;
  std::size_t period_start_ = 0;  ///< in `waits_`
  std::int64_t exchanges_ = 0;    ///< synchronised steps since the last verdict
  bool local_ = false;            ///< some steps are not synchronised
  bool warm_ = false;             ///< the first step of the process is done
  StragglerStatistics so_far_, since_verdict_;
  std::vector<int> named_;
};

}  // namespace lockstep::trainer
