// Runs a scaling study in rounds, until the estimates are precise enough or the time budget is spent.
#pragma once

#include <string>
#include <vector>

#include "cli/scale/scale_launch.h"
#include "core/config/options.h"
#include "tools/scaling/study.h"

namespace lockstep::cli {

struct Rounds {
  RankLauncher starter;
  std::vector<std::string> words;  ///< arguments of `lockstep train`, without per-point settings
  const Config* config = nullptr;  ///< resolved from those arguments; non-owning
  std::string folder;              ///< output directory
  bool local_only = false;         ///< all ranks are started on this machine
  int steps = 60;                  ///< timed steps per launch
  int repeat = 5;
  double minutes = 4;  ///< time budget; each point runs at least once, but 0 disables all launches
  int only_ranks = 0;  ///< not 0: a Slurm job measures only the points of this size
  std::vector<std::string> training_words = {};  ///< `words` without the overrides of timed launches
  int seeds = 0;                                 ///< trainings to the target per point

  [[nodiscard]] bool covers(const scaling::Point& point) const {
    return only_ranks == 0 || point.ranks == only_ranks;
  }
};

/// Runs the launches missing from `study`, saving scaling.json and printing a line after each. A point that
/// fails is marked and skipped, and its error is appended to `failures`. Returns false if interrupted. Throws
/// Fault::config if launches are disabled and there are no earlier results.
[[nodiscard]] bool measure(const Rounds& rounds, const trainer::SignalWatch& signals, scaling::Study& study,
                           std::vector<Error>& failures);
/// The most launches that measure() would still run.
[[nodiscard]] int missing_launches(const Rounds& rounds, const scaling::Study& study);

/// A directory name: "ranks=2,batch=64,compress.name=int8".
[[nodiscard]] std::string point_directory(const scaling::Point& point);
/// `words`, followed by each of `settings` as --set.
[[nodiscard]] std::vector<std::string> with_settings(std::vector<std::string> words,
                                                     const std::vector<std::string>& settings);
/// Marks the point, saves the study, prints a line and appends `error` to `failures`.
void record_failure(const Error& error, const Rounds& rounds, scaling::Point& point,
                    const scaling::Study& study, std::vector<Error>& failures);

/// Replaces scaling.json atomically. Throws Fault::config when it cannot be written.
void save_study(const scaling::Study& study, const std::string& folder);

}  // namespace lockstep::cli
