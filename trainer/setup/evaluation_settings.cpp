#include "trainer/setup/evaluation_settings.h"

#include <algorithm>
#include <cmath>
#include <string>

#include "trainer/metric/criterion.h"
#include "trainer/metric/target.h"

namespace lockstep::trainer {

bool evaluates(const Config& config) {
  // A program that passes its own DataSource uses a schema without eval.split.
  const auto section = std::ranges::find(config.schema().sections, "eval", &SectionSchema::path);
  return std::ranges::count(section->settings, "split", &Setting::key) == 0 ||
         config.section("eval").text("split") != "none";
}

void require_evaluation_split(const Config& config) {
  if (!evaluates(config))
    throw Error(Fault::config, "there is no split to evaluate: eval.split is none",
                "name one, such as --set eval.split=test or --set eval.split=train");
}

std::int64_t evaluation_interval(const Config& config, std::int64_t steps_per_epoch) {
  constexpr double kLongest = 1e15;  // more steps than any run takes, and far from an overflow
  if (!evaluates(config)) return 0;
  const Options eval = config.section("eval");
  if (const double epochs = eval.real("every_epochs"); epochs > 0)
    return std::llround(std::clamp(epochs * static_cast<double>(steps_per_epoch), 1.0, kLongest));
  if (const std::int64_t steps = eval.integer("every_steps"); steps > 0) return steps;
  return config.part_name("rate_shape") == "plateau" ? steps_per_epoch : 0;
}

void check_evaluation_settings(const Config& config, RunPlan& plan) {
  const Options eval = config.section("eval");
  const bool by_steps = eval.integer("every_steps") > 0, by_epochs = eval.real("every_epochs") > 0;
  const bool plateau = config.part_name("rate_shape") == "plateau";
  const auto require = [&](bool used, const std::string& setting, bool periodic) {
    if (used && !evaluates(config))
      plan.conflicts.emplace_back(Fault::config, setting + " needs evaluation, but eval.split is none",
                                  "remove " + setting + ", or set eval.split to a split of the data");
    else if (used && periodic && evaluation_interval(config, 1) == 0)
      plan.conflicts.emplace_back(
          Fault::config, setting + " needs periodic evaluation, but this run evaluates only at the end",
          "set eval.every_steps or eval.every_epochs");
  };
  require(plateau, "rate_shape plateau", true);
  require(config.section("train").integer("patience") > 0, "train.patience", true);
  require(!Target(config).goals().empty(), "train.until", true);
  require(!BestSetting(config).name.empty(), "eval.best", false);

  if (!evaluates(config)) {
    if (by_steps || by_epochs)
      plan.notes.emplace_back("the evaluation interval has no effect: eval.split is none");
  } else if (by_steps && by_epochs) {
    plan.conflicts.emplace_back(
        Fault::config, eval.where("every_steps") + " and " + eval.where("every_epochs") + " are both set",
        "set one of them to 0");
  } else if (plateau && !by_steps && !by_epochs) {
    plan.notes.emplace_back("evaluating after every epoch for rate_shape plateau; see eval.every_epochs");
  }
}

}  // namespace lockstep::trainer
