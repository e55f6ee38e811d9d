// The short run that `lockstep check` compares with the reference in python/lockstep/_reference. It has two
// microbatches per step, and none of the settings that a plain loop lacks.
#pragma once

#include <string>

#include "analysis/check/trial.h"
#include "core/config/options.h"

namespace lockstep::check {

/// The environment variable that turns the recorder on: VARIABLE in
/// python/lockstep/_train/checks/recorder.py.
inline constexpr const char* kRecorderVariable = "LOCKSTEP_CHECK_RECORD";
/// The file in ComparisonOptions::directory to which the reference writes the result of the comparison.
inline constexpr const char* kFindingFile = "/comparison.json";

struct ComparedRun {
  std::string config;    ///< as YAML
  std::string recorder;  ///< the value of kRecorderVariable
};

struct ComparisonOptions {
  int ranks;              ///< 1 or 2
  int smaller_by;         ///< divides the size of a microbatch
  std::string directory;  ///< where the recorder writes its files
};

/// Returns the settings of the compared run. `config`, `ranks` and `trial` describe the real run.
[[nodiscard]] ComparedRun plan_compared_run(const Config& config, int ranks, const Trial& trial,
                                            const ComparisonOptions& options);

/// Removes Slurm's variables from the environment, so that `-n` starts its ranks on this node.
void leave_allocation();

}  // namespace lockstep::check
