// Plans a study: its points and the config overrides for timed launches.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "analysis/scaling/study.h"
#include "core/config/options.h"

namespace lockstep::scaling {

/// The timed steps of a launch are followed by traced steps and by steps that measure exposed communication.
inline constexpr int kTracedSteps = 12;
inline constexpr int kComparedSteps = 42;  ///< seven blocks: see trainer/run/no_sync_steps.h
inline constexpr int kFewestSteps = 30, kWarmUpSteps = 10;
/// Launches are lengthened up to this without --steps; a longer one may cost as much as the training.
inline constexpr int kMostAutomaticSteps = 2000;

struct Wanted {
  std::vector<int> ranks;  ///< ascending; the first is the reference
  std::vector<Mode> modes;
  std::int64_t batch = 0;                               ///< global batch size of the reference
  std::vector<std::vector<std::string>> settings = {};  ///< sweep settings per curve; empty: one curve
  int servers = 0;                                      ///< dedicated parameter servers among the ranks
  std::vector<std::string> command = {};                ///< of a script, with its placeholders

  [[nodiscard]] int workers(int of_ranks) const { return of_ranks > servers ? of_ranks - servers : 1; }
};
/// Curves and points without launches. A point shared by several curves is measured once: strong and weak
/// scaling share the reference, and a single rank does not depend on communication settings.
[[nodiscard]] Study plan_study(const Wanted& wanted);

/// The indices of the points that a curve uses; a resumed study may hold others.
[[nodiscard]] std::vector<std::size_t> wanted_points(const Study& study);
/// The `settings` that can change the compute time of a rank: all but those of communication.
[[nodiscard]] std::vector<std::string> compute_settings(std::vector<std::string> settings);

/// Copies the results of matching points from `before` into `study`, and appends the other points of
/// `before`.
void take_launches(const Study& before, Study& study);

/// Overrides for a launch of `steps` timed steps: log every step, disable the target, intermediate evaluation
/// and checkpoints, skip the warm-up of synchronisation rules and compressors, and use the learning rate of
/// the config's first steps.
[[nodiscard]] std::vector<std::string> timing_settings(const Config& recipe, int steps);
/// The sweep settings and batch size of a point, as overrides.
[[nodiscard]] std::vector<std::string> training_settings(const Point& point);
/// The same for a timed launch; `config` includes the overrides above. Adds steps to cover two
/// synchronisations, or comparison steps without communication if the point all-reduces in every step.
[[nodiscard]] std::vector<std::string> point_settings(const Config& config, const Point& point);
/// `steps`, or more if the point needs them for two synchronisations, or for a cycle after the warm-up.
[[nodiscard]] int timed_steps(const Point& point, int steps);

/// Throws Fault::config if `steps` timed steps do not cover two synchronisation periods of `period` steps.
void check_period(const Config& config, std::int64_t period, int steps);

}  // namespace lockstep::scaling
