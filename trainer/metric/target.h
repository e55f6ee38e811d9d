// The target metric values of section "train.until". A metric such as accuracy must rise to its threshold,
// one such as loss must fall to it. If several are set, all must be reached.
#pragma once

#include <span>
#include <string>
#include <utility>
#include <vector>

#include "core/config/options.h"
#include "trainer/metric/metric.h"

namespace lockstep::trainer {

/// The keys of section "train.until".
[[nodiscard]] std::span<const Setting> target_settings() noexcept;

class Target {
 public:
  explicit Target(const Options& until);
  /// For example "accuracy 0.94, loss 0.3"; empty if no target is set.
  [[nodiscard]] const std::string& text() const noexcept { return text_; }
  /// Whether the evaluation results `values` reach the target; false if no target is set.
  [[nodiscard]] bool reached(const std::vector<std::pair<std::string, double>>& values) const;
  /// Throws Fault::config unless each target is among the names of `results`. Among several heads, a target
  /// refers to the first that reports it.
  void expect_from(const std::vector<std::pair<std::string, double>>& results) const;

 private:
  struct Goal {
    std::string name;
    double value;
    bool rises;
    std::string where;  ///< the setting's location, for error messages
  };
  std::vector<Goal> goals_;
  std::string text_;
};

}  // namespace lockstep::trainer
