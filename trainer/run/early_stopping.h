// Early stopping: training ends when an evaluation reaches the target or evaluations stop improving. Also
// tracks the breakdown of the time to reach the target.
#pragma once

#include <chrono>
#include <optional>
#include <string>

#include "core/config/options.h"
#include "trainer/metric/target.h"
#include "trainer/report/run_log.h"

namespace lockstep::trainer {

class EarlyStopping {
 public:
  using Clock = std::chrono::steady_clock;
  /// `began`: the start time of this process; `at`: the progress it resumes from.
  EarlyStopping(const Config& config, const Progress& at, Clock::time_point began);

  /// Call after each step. `data_s`, `saving_s`: this process's total waits for data and for checkpoints.
  void after_step(Progress& at, double data_s, double saving_s) const;
  /// The same, after an evaluation that is already recorded in `at`.
  void after_evaluation(Progress& at, const Evaluation& result, double data_s, double saving_s);

  /// The reason to stop after the latest evaluation; empty to continue. The same on every rank.
  [[nodiscard]] std::string reason(const Progress& at) const;
  /// Whether and when the target was reached; none if no target is set.
  [[nodiscard]] std::optional<TargetEnd> target(const Progress& at) const;

 private:
  [[nodiscard]] bool reached(const Progress& at) const;
  void spend(Progress& at, double data_s, double saving_s) const;

  Target target_;
  std::int64_t patience_;
  Clock::time_point began_;
  SpentTime before_;  ///< time of earlier processes, plus this one's startup
  double evaluation_s_ = 0;
};

}  // namespace lockstep::trainer
