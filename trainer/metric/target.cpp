#include "trainer/metric/target.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>

#include "core/error.h"

namespace lockstep::trainer {

namespace {

constexpr std::array kGoals{
    Setting{"accuracy", SettingType::real, "0",
            "early stopping: end training when the evaluation accuracy reaches this fraction, such as 0.94; "
            "0: off",
            "[0,1]"},
    Setting{"top5", SettingType::real, "0",
            "end training when the top-5 accuracy reaches this fraction; 0: off", "[0,1]"},
    Setting{"iou", SettingType::real, "0",
            "end training when the mean intersection over union (mIoU) reaches this fraction; 0: off",
            "[0,1]"},
    Setting{"pixel_accuracy", SettingType::real, "0",
            "end training when the pixel accuracy reaches this fraction; 0: off", "[0,1]"},
    Setting{"auroc", SettingType::real, "0",
            "end training when the mean area under the ROC curve reaches this value; 0: off", "[0,1]"},
    Setting{"f1", SettingType::real, "0", "end training when the mean F1 score reaches this value; 0: off",
            "[0,1]"},
    Setting{"average_precision", SettingType::real, "0",
            "end training when the mean average precision (mAP) of boxes reaches this fraction; 0: off",
            "[0,1]"},
    Setting{"loss", SettingType::real, "0",
            "end training when the evaluation loss falls to this value; 0: off", "[0,inf)"},
    Setting{"perplexity", SettingType::real, "0",
            "end training when the perplexity falls to this value; 0: off", "[0,inf)"},
    Setting{"rmse", SettingType::real, "0",
            "end training when the RMSE, in the metric's units, falls to this value; 0: off", "[0,inf)"},
    Setting{"mae", SettingType::real, "0",
            "end training when the mean absolute error, in the metric's units, falls to this value; 0: off",
            "[0,inf)"},
};
/// The first of them that fall to their number.
constexpr std::string_view kFirstFalling = "loss";

}  // namespace

std::span<const Setting> target_settings() noexcept { return kGoals; }

Target::Target(const Options& until) {
  bool rises = true;
  for (const Setting& goal : kGoals) {
    rises = rises && goal.key != kFirstFalling;
    const double value = until.real(goal.key);
    if (value == 0) continue;
    goals_.push_back({std::string(goal.key), value, rises, until.where(goal.key)});
    text_ += fmt::format("{}{} {}", text_.empty() ? "" : ", ", goal.key, value);
  }
}

bool Target::reached(const std::vector<std::pair<std::string, double>>& values) const {
  const auto met = [&](const Goal& goal) {
    for (const auto& [name, value] : values)
      if (result_kind(name) == goal.name) return goal.rises ? value >= goal.value : value <= goal.value;
    return false;
  };
  return !goals_.empty() && std::ranges::all_of(goals_, met);
}

void Target::expect_from(const std::vector<std::pair<std::string, double>>& results) const {
  for (const Goal& goal : goals_) {
    if (std::ranges::any_of(results, [&](const auto& each) { return result_kind(each.first) == goal.name; }))
      continue;
    std::string names;
    for (const auto& [name, value] : results) names += (names.empty() ? "" : ", ") + name;
    throw Error(Fault::config, goal.where + " refers to a metric that this run does not compute",
                "choose a target among the reported metrics: " + names);
  }
}

}  // namespace lockstep::trainer
