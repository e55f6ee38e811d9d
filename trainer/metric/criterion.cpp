#include "trainer/metric/criterion.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <cctype>

#include "core/error.h"
#include "trainer/metric/target.h"

namespace lockstep::trainer {

namespace {

constexpr std::array kFallingWords{"perplexity", "ppl", "nll", "rmse", "mse", "mae",
                                   "error",      "err", "wer", "cer",  "fid"};
constexpr std::array kRisingWords{"accuracy", "acc",  "top1",  "top5", "iou",  "miou", "dice",
                                  "f1",       "auc",  "auroc", "ap",   "map",  "ap50", "precision",
                                  "recall",   "bleu", "rouge", "psnr", "ssim", "r2"};

std::string result_names(const NamedValues& results) {
  std::string names;
  for (const auto& [name, value] : results)
    if (!is_class_result(name)) names += (names.empty() ? "" : ", ") + name;
  return names;
}

NamedValues::const_iterator require_result(const NamedValues& results, const std::string& name,
                                           const std::string& where) {
  const auto found = find_result(results, name);
  if (found != results.end()) return found;
  throw Error(Fault::config, where + " refers to a metric that this run does not compute: '" + name + "'",
              "choose one of the reported metrics: " + result_names(results));
}

Error unknown_direction(const std::string& name, const std::string& where) {
  return {Fault::config, where + ": it is not known whether '" + name + "' should rise or fall",
          fmt::format("set eval.best to {0}=max or {0}=min", name)};
}

}  // namespace

std::optional<bool> known_direction(std::string_view name) {
  std::string word(name.substr(name.find_last_of("/_-. ") + 1));
  for (char& letter : word) letter = static_cast<char>(std::tolower(static_cast<unsigned char>(letter)));
  if (word.ends_with("loss") || std::ranges::count(kFallingWords, word) > 0) return false;
  if (std::ranges::count(kRisingWords, word) > 0) return true;
  return std::nullopt;
}

NamedValues::const_iterator find_result(const NamedValues& results, std::string_view name) {
  const auto exact = std::ranges::find_if(results, [&](const auto& each) { return each.first == name; });
  if (exact != results.end()) return exact;
  return std::ranges::find_if(results, [&](const auto& each) { return result_kind(each.first) == name; });
}

BestSetting::BestSetting(const Config& config) {
  const Options eval = config.section("eval");
  const std::string setting = eval.text("best");
  const std::size_t equals = setting.rfind('=');
  name = setting.substr(0, equals);
  if (equals == std::string::npos) return;
  const std::string direction = setting.substr(equals + 1);
  if (name.empty() || (direction != "max" && direction != "min"))
    throw Error(Fault::config, eval.where("best") + " is '" + setting + "'", "use NAME=max or NAME=min");
  larger_is_better = direction == "max";
}

void apply_criterion(const Config& config, Evaluation& evaluation) {
  NamedValues& results = evaluation.values;
  if (const BestSetting best(config); !best.name.empty()) {
    const std::string where = config.section("eval").where("best");
    const auto index = require_result(results, best.name, where) - results.cbegin();
    const std::optional<bool> usual = index == 0 ? evaluation.larger_is_better : known_direction(best.name);
    const std::optional<bool> larger = best.larger_is_better ? best.larger_is_better : usual;
    if (!larger) throw unknown_direction(best.name, where);
    evaluation.larger_is_better = *larger;
    std::rotate(results.begin(), results.begin() + index, results.begin() + index + 1);
  }
  const Target target(config);
  for (const Target::Goal& goal : target.goals())
    if (require_result(results, goal.name, goal.where) != results.cbegin() && !known_direction(goal.name))
      throw unknown_direction(goal.name, goal.where);
}

CriterionPlan plan_criterion(const Config& config, const EvaluationPlan& plan) {
  Evaluation expected{plan.results, plan.larger_is_better};
  std::string note;
  const auto expect = [&](const std::string& name) {
    if (plan.complete || name.empty() || find_result(expected.values, name) != expected.values.cend()) return;
    expected.values.emplace_back(name, 0);
    note = fmt::format("the first evaluation must report '{}'; the metrics known before it are: {}", name,
                       result_names(plan.results));
  };
  expect(BestSetting(config).name);
  const Target target(config);
  for (const Target::Goal& goal : target.goals()) expect(goal.name);
  apply_criterion(config, expected);

  const std::string& name = expected.values.front().first;
  const std::string choice = name + "=" + direction_text(expected.larger_is_better);
  const bool usual = name == plan.results.front().first && expected.larger_is_better == plan.larger_is_better;
  return {usual ? plan.criterion : choice, choice, note};
}

}  // namespace lockstep::trainer
