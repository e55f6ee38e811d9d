// Why a training ends before its last step: an evaluation reached its target, or evaluations get no better.
// And where its time went, as far as a target asks for it.
#pragma once

#include <chrono>
#include <optional>
#include <string>

#include "core/config/options.h"
#include "trainer/metric/target.h"
#include "trainer/report/run_log.h"

namespace lockstep::trainer {

class Ending {
 public:
  using Clock = std::chrono::steady_clock;
  /// This process began at `began`, to go on from `at`.
  Ending(const Config& config, const Progress& at, Clock::time_point began);

  /// A step is done. `data_s` and `saving_s`: what this process has waited for both until now.
  void step(Progress& at, double data_s, double saving_s) const;
  /// The same after an evaluation, which `at` has taken note of.
  void judge(Progress& at, const Evaluation& found, double data_s, double saving_s);

  /// Why no step follows the newest evaluation; empty: training goes on. The same on every rank.
  [[nodiscard]] std::string reason(const Progress& at) const;
  /// What became of the target; none where there is none.
  [[nodiscard]] std::optional<TargetEnd> target(const Progress& at) const;

 private:
  [[nodiscard]] bool reached(const Progress& at) const;
  void spend(Progress& at, double data_s, double saving_s) const;

  Target target_;
  std::int64_t patience_;
  Clock::time_point began_;
  SpentTime before_;  ///< by other processes; with the start of this one
  double evaluation_s_ = 0;
};

}  // namespace lockstep::trainer
