// What a study measures: its points, and how a launch is set up to be timed.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "tools/scaling/study.h"

namespace lockstep::scaling {

/// Behind the timed steps of a launch some are traced, and others measure what sending gradients costs.
inline constexpr int kTracedSteps = 12;
inline constexpr int kComparedSteps = 42;  ///< seven turns: see trainer/run/no_sync_steps.h
inline constexpr int kFewestSteps = 30;

struct Wanted {
  std::vector<int> ranks;  ///< growing; the first is the reference
  std::vector<Mode> modes;
  std::int64_t batch = 0;                               ///< global, of the reference
  std::vector<std::vector<std::string>> settings = {};  ///< of a sweep, a curve each; empty: one curve
};
/// Curves and points without launches. A point that several curves share is measured once: strong and weak
/// scaling share the reference, and one rank alone does not depend on how ranks communicate.
[[nodiscard]] Study plan_study(const Wanted& wanted);

/// Takes over the launches that `before` has of the points that `study` wants; other points of `before` are
/// kept behind them.
void take_launches(const Study& before, Study& study);

/// Overrides for a launch of `steps` timed steps: each is logged, none is evaluated or saved in between,
/// rules and compressors work without a warm-up, and the learning rate is that of the recipe's first steps.
[[nodiscard]] std::vector<std::string> timing_settings(const Config& recipe, int steps);
/// And for one point: its own settings, its samples, and the comparison with steps that send nothing where
/// `config`, which has the overrides above, says that gradients are sent in each.
[[nodiscard]] std::vector<std::string> point_settings(const Config& config, const Point& point);

/// Throws Fault::config where ranks exchange every `period` steps, too rarely for `steps` timed steps to hold
/// two exchanges.
void check_period(const Config& config, std::int64_t period, int steps);

}  // namespace lockstep::scaling
