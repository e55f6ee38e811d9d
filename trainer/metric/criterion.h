// The criterion: the metric that selects the best checkpoint and drives early stopping and the plateau
// schedule. It is the first result of an evaluation, and eval.best moves another one there.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "core/config/options.h"
#include "trainer/metric/evaluate.h"

namespace lockstep::trainer {

/// Whether larger values are better, by the last word of a name such as "val/top5_error"; none if unknown.
[[nodiscard]] std::optional<bool> known_direction(std::string_view name);
/// "max" or "min".
[[nodiscard]] inline const char* direction_text(bool larger_is_better) {
  return larger_is_better ? "max" : "min";
}

/// The result called `name`, or else that of the first head which reports it.
[[nodiscard]] NamedValues::const_iterator find_result(const NamedValues& results, std::string_view name);

/// The setting eval.best.
struct BestSetting {
  /// Throws Fault::config if it is malformed.
  explicit BestSetting(const Config& config);
  std::string name;  ///< empty: not set
  std::optional<bool> larger_is_better;
};

/// Moves the result that eval.best names to the front. Throws Fault::config if eval.best or train.until
/// names a metric that is missing, or whose direction is unknown.
void apply_criterion(const Config& config, Evaluation& evaluation);

struct CriterionPlan {
  std::string key;   ///< stored in checkpoints: results under different keys are not compared
  std::string text;  ///< "dice=max"
  std::string note;  ///< on names that only the first evaluation can confirm; may be empty
};
/// Before training. Throws what apply_criterion() would, as far as that is known.
CriterionPlan plan_criterion(const Config& config, const EvaluationPlan& plan);

}  // namespace lockstep::trainer
