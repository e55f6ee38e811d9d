#include "trainer/metric/target.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <map>
#include <utility>

#include "core/config/setting_value.h"
#include "core/error.h"
#include "core/text.h"
#include "trainer/metric/criterion.h"

namespace lockstep::trainer {

namespace {

struct BuiltinGoal {
  std::string_view name, range;
};
/// For these, 0 means no target. Checkpoints store Target::text(), which lists them in this order.
constexpr std::array kBuiltinGoals{BuiltinGoal{"accuracy", "[0,1]"},
                                   BuiltinGoal{"top5", "[0,1]"},
                                   BuiltinGoal{"iou", "[0,1]"},
                                   BuiltinGoal{"pixel_accuracy", "[0,1]"},
                                   BuiltinGoal{"auroc", "[0,1]"},
                                   BuiltinGoal{"f1", "[0,1]"},
                                   BuiltinGoal{"average_precision", "[0,1]"},
                                   BuiltinGoal{"loss", "[0,inf)"},
                                   BuiltinGoal{"perplexity", "[0,inf)"},
                                   BuiltinGoal{"rmse", "[0,inf)"},
                                   BuiltinGoal{"mae", "[0,inf)"}};

auto builtin_goal(std::string_view name) {
  return std::ranges::find(kBuiltinGoals, name, &BuiltinGoal::name);
}

}  // namespace

Target::Target(const Config& config) {
  const Options train = config.section("train");
  const std::string where = train.where("until");
  const std::string origin = where.substr(where.find('(') + 1, where.rfind(')') - where.find('(') - 1);
  for (const std::string& entry : train.texts("until")) {
    const std::size_t equals = entry.find('=');
    if (equals == std::string::npos || equals == 0)
      throw Error(Fault::config, where + " needs the name of a metric",
                  "for example, set train.until.accuracy to 0.9");
    const std::string name = entry.substr(0, equals), key = "train.until." + name;
    const Given given{entry.substr(equals + 1), origin};
    const bool builtin = builtin_goal(name) != kBuiltinGoals.end();
    check_value({name, SettingType::real, "0", "", builtin ? builtin_goal(name)->range : ""}, given, key);
    const double value = read_real(given.value).value_or(0);
    if (value != 0 || !builtin) goals_.push_back({name, value, fmt::format("{} ({})", key, origin)});
  }
  std::ranges::stable_sort(goals_, {}, [](const Goal& goal) { return builtin_goal(goal.name); });
}

std::string Target::text() const {
  return join_texts(goals_, ", ",
                    [](const Goal& goal) { return fmt::format("{} {}", goal.name, goal.value); });
}

bool Target::reached(const Evaluation& evaluation) const {
  const auto met = [&](const Goal& goal) {
    const auto found = find_result(evaluation.values, goal.name);
    if (found == evaluation.values.end()) return false;
    const bool rises = found == evaluation.values.begin() ? evaluation.larger_is_better
                                                          : known_direction(goal.name).value_or(true);
    return rises ? found->second >= goal.value : found->second <= goal.value;
  };
  return !goals_.empty() && std::ranges::all_of(goals_, met);
}

std::vector<std::string> changed_settings(const Config& now, const Config& before) {
  std::vector<std::string> changes = now.changes_since(before);
  std::erase_if(changes, [](const std::string& change) { return change.starts_with("train.until "); });
  const std::array targets{Target(before), Target(now)};
  std::map<std::string, std::array<std::string, 2>> thresholds;
  for (std::size_t i = 0; i < targets.size(); ++i)
    for (const Target::Goal& goal : targets.at(i).goals())
      thresholds.try_emplace(goal.name, std::array<std::string, 2>{"none", "none"}).first->second.at(i) =
          fmt::format("{}", goal.value);
  for (const auto& [name, values] : thresholds)
    if (values[0] != values[1])
      changes.push_back(fmt::format("train.until.{} {}, now {}", name, values[0], values[1]));
  return changes;
}

}  // namespace lockstep::trainer
