// The target metric values of train.until. A metric such as accuracy must rise to its threshold, one such as
// loss must fall to it. If several are set, all must be reached.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"
#include "trainer/metric/evaluate.h"

namespace lockstep::trainer {

class Target {
 public:
  struct Goal {
    std::string name;
    double value;
    std::string where;  ///< the setting's location, for error messages
  };

  /// Throws Fault::config for an invalid threshold.
  explicit Target(const Config& config);
  [[nodiscard]] const std::vector<Goal>& goals() const noexcept { return goals_; }
  /// For example "accuracy 0.94, loss 0.3"; empty if no target is set.
  [[nodiscard]] std::string text() const;
  /// False if no target is set. `evaluation` has passed apply_criterion().
  [[nodiscard]] bool reached(const Evaluation& evaluation) const;

 private:
  std::vector<Goal> goals_;
};

/// Config::changes_since(), with one entry per target. Older configs list every built-in metric with the
/// threshold 0, which is no change.
[[nodiscard]] std::vector<std::string> changed_settings(const Config& now, const Config& before);

}  // namespace lockstep::trainer
