#include "comm/compress/auto_choice.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <vector>

namespace lockstep::comm {
namespace {

/// A level with a longer wait, as a share of the step, is worth improving.
constexpr double kTolerableWait = 0.05;
/// A wait of this share in two steps is no noise, and further steps at its level would be expensive.
constexpr double kClearWait = 0.25;
constexpr std::size_t kFewestSteps = 2;
/// Their median ignores a level's first step, which allocates, and a step with an evaluation.
constexpr std::size_t kStepsPerLevel = 5;

StepTime median_times(std::span<const StepTime> steps) {
  const auto median_of = [&](double StepTime::*field) {
    std::vector<double> values;
    for (const StepTime& each : steps) values.push_back(each.*field);
    std::ranges::sort(values);
    return values[(values.size() - 1) / 2];
  };
  return {median_of(&StepTime::step_s), median_of(&StepTime::wait_s)};
}

/// `levels` has the times of all levels that were tried.
CompressorChoice final_level(std::size_t chosen, const std::vector<StepTime>& levels) {
  std::string why = fmt::format("compress.name=auto selects {}", kAutoLevels.at(chosen));
  if (chosen > 0)
    why += fmt::format(", which is {:.2f} times as fast", levels[0].step_s / levels[chosen].step_s);
  for (std::size_t level = 0; level < levels.size(); ++level)
    why += fmt::format("{} {:.1f} ms with {} (wait {:.1f} ms)", level == 0 ? ": a step takes" : ",",
                       1e3 * levels[level].step_s, kAutoLevels.at(level), 1e3 * levels[level].wait_s);
  return {kAutoLevels.at(chosen), why};
}

}  // namespace

CompressorChoice choose_by_waits(std::span<const StepTime> steps) {
  std::vector<StepTime> levels(1);  // the last one is the current level
  std::size_t first = 0;            // its first step
  for (std::size_t end = 1; end <= steps.size(); ++end) {
    if (end - first < kFewestSteps) continue;
    const std::size_t level = levels.size() - 1;
    const StepTime now = levels[level] = median_times(steps.subspan(first, end - first));
    // Without a spare core, encoding lengthens the backward pass, so a shorter wait alone is no gain.
    const bool is_better =
        level == 0 || (now.wait_s < levels[level - 1].wait_s && now.step_s < levels[level - 1].step_s);
    const bool is_timed = end - first == kStepsPerLevel;
    const bool waits = now.wait_s > (is_timed ? kTolerableWait : kClearWait) * now.step_s;
    if (is_better && waits && levels.size() < kAutoLevels.size()) {
      levels.emplace_back();
      first = end;
    } else if (is_timed) {
      return final_level(is_better ? level : level - 1, levels);
    }
  }
  return {kAutoLevels.at(levels.size() - 1), ""};
}

}  // namespace lockstep::comm
