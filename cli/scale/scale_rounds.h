// Runs a scaling study in rounds, until the estimates are precise enough or the time budget is spent.
#pragma once

#include <string>
#include <vector>

#include "cli/scale/scale_launch.h"
#include "core/config/options.h"
#include "tools/scaling/study.h"

namespace lockstep::programs {

struct Rounds {
  RankLauncher starter;
  std::vector<std::string> words;  ///< arguments of `lockstep train`, without per-point settings
  const Config* config = nullptr;  ///< resolved from those arguments; non-owning
  std::string folder;              ///< output directory
  bool local_only = false;         ///< all ranks are started on this machine
  int steps = 60;                  ///< timed steps per launch
  int repeat = 5;
  double minutes = 4;  ///< time budget; each point runs at least once, but 0 disables all launches
};

/// Runs the launches missing from `study`, saving scaling.json and printing a line after each. Returns false
/// if interrupted. Throws Fault::config if launches are disabled and there are no earlier results.
[[nodiscard]] bool measure(const Rounds& rounds, const trainer::SignalWatch& signals, scaling::Study& study);

/// Replaces scaling.json atomically. Throws Fault::config when it cannot be written.
void save_study(const scaling::Study& study, const std::string& folder);

}  // namespace lockstep::programs
