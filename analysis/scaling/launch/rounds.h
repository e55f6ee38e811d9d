// The launches of a scaling study: timed ones in rounds, until the estimates are precise enough or the time
// budget is spent; then those that calibrate the forecast, and the trainings to a target.
#pragma once

#include <string>
#include <vector>

#include "analysis/scaling/launch/launch.h"
#include "analysis/scaling/study.h"
#include "core/config/options.h"

namespace lockstep::scaling {

struct Rounds {
  RankLauncher launcher;
  std::vector<std::string> arguments;  ///< arguments of `lockstep`, without per-point settings
  const Config* config = nullptr;      ///< resolved from those arguments; non-owning; null for a script
  std::string folder;                  ///< output directory
  bool local_only = false;             ///< all ranks are started on this machine
  int steps = 60;                      ///< timed steps per launch
  int repeat = 5;
  double minutes = 4;  ///< time budget; each point runs at least once, but 0 disables all launches
  int only_ranks = 0;  ///< not 0: a Slurm job measures only the points of this size
  std::vector<std::string> training_arguments = {};  ///< `arguments` without the overrides of timed launches
  int seeds = 0;                                     ///< trainings to the target per point

  [[nodiscard]] bool covers(const Point& point) const { return only_ranks == 0 || point.ranks == only_ranks; }
};

/// Runs the launches missing from `study`, saving scaling.json and printing a line after each. A point that
/// fails is marked and skipped, and its error is appended to `failures`. Returns false if interrupted. Throws
/// Fault::config if launches are disabled and there are no earlier results.
[[nodiscard]] bool measure(const Rounds& rounds, const SignalWatch& signals, Study& study,
                           std::vector<Error>& failures);
/// The most launches that measure() would still run.
[[nodiscard]] int missing_launches(const Rounds& rounds, const Study& study);

/// Takes the measurements that calibration.json in the study's folder lacks, on at most `max_ranks` ranks,
/// and saves it after each one. Launches nothing if `rounds.minutes` is 0. Returns false if interrupted.
[[nodiscard]] bool calibrate(const Rounds& rounds, const SignalWatch& signals, const Study& study,
                             int max_ranks);

/// In the directory of a script's launch: what {run_dir} stands for.
inline constexpr const char* kScriptOutputDirectory = "output";
/// In the directory of a study: one run directory per training.
inline constexpr const char* kTrainingsDirectory = "trainings";
/// Throws Fault::config if a point could be timed but not trained with the config `training`.
void check_trainings(const Rounds& rounds, const Config& training, const Study& study);
/// The most trainings that train_to_target() would still run.
[[nodiscard]] int missing_trainings(const Rounds& rounds, const Study& study);
/// For a choice, prints the launches and trainings that it may need.
void print_choice_plan(const Rounds& rounds, const Study& study);
/// Prints the cost, then runs the missing trainings of the measured points. An interrupted one resumes from
/// its checkpoint, but that of a script starts again. Divergence is a result, other errors are appended to
/// `failures`. Returns false if interrupted.
[[nodiscard]] bool train_to_target(const Rounds& rounds, const SignalWatch& signals, Study& study,
                                   std::vector<Error>& failures);

/// "ranks=2,batch=64,compress.name=int8".
[[nodiscard]] std::string point_name(const Point& point);
/// That name as one of a directory, with a hash of what it cannot hold.
[[nodiscard]] std::string point_directory(const Point& point);
/// `arguments`, followed by each of `settings` as --set.
[[nodiscard]] std::vector<std::string> with_settings(std::vector<std::string> arguments,
                                                     const std::vector<std::string>& settings);
/// Marks the point, saves the study, prints a line and appends `error` to `failures`, unless it only shows
/// that a candidate of a choice does not apply.
void record_failure(const Error& error, const Rounds& rounds, Point& point, const Study& study,
                    std::vector<Error>& failures);

/// Replaces scaling.json atomically. Throws Fault::config when it cannot be written.
void save_study(const Study& study, const std::string& folder);

}  // namespace lockstep::scaling
