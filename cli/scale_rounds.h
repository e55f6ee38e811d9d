// The launches of a study, round by round, until enough is known or the time is up.
#pragma once

#include <string>
#include <vector>

#include "cli/scale_launch.h"
#include "core/config/options.h"
#include "tools/scaling/study.h"

namespace lockstep::programs {

struct Rounds {
  RankStarter starter;
  std::vector<std::string> words;  ///< of `lockstep train`, but for what a point sets
  const Config* config = nullptr;  ///< that these words make; lent
  std::string folder;              ///< of the study
  bool alone = false;              ///< all ranks are started on this machine
  int steps = 60;                  ///< that a launch times
  int repeat = 5;
  double minutes = 4;  ///< in which launches should end, once each point has one; 0: none is started
};

/// Measures what `study` lacks, keeps it in scaling.json after every launch, and prints a line for each.
/// Returns false when it was asked to stop. Throws Fault::config where no launch may start and none is there.
[[nodiscard]] bool measure(const Rounds& rounds, const trainer::SignalWatch& signals, scaling::Study& study);

/// scaling.json, whole or as it was before. Throws Fault::config when it cannot be written.
void save_study(const scaling::Study& study, const std::string& folder);

}  // namespace lockstep::programs
