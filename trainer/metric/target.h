// What a training is to reach: section "train.until" names values of evaluations. One that grows with the
// model (accuracy) must rise to its number, one that shrinks (loss) must fall to it; of several, all must.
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
  /// "accuracy 0.94, loss 0.3"; empty: there is none.
  [[nodiscard]] const std::string& text() const noexcept { return text_; }
  /// Whether an evaluation that found `values` reaches it; never where there is none.
  [[nodiscard]] bool reached(const std::vector<std::pair<std::string, double>>& values) const;
  /// Throws Fault::config when `metric` does not tell a value that is wanted.
  void expect_from(const Metric& metric) const;

 private:
  struct Goal {
    std::string name;
    double value;
    bool rises;
    std::string where;  ///< who asks for it
  };
  std::vector<Goal> goals_;
  std::string text_;
};

}  // namespace lockstep::trainer
