// Checks the settings of the site and the job that decide whether a stopped job saves and continues. Users
// often cannot change them, so no finding is worse than a note.
#pragma once

#include <optional>
#include <string>

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

struct SlurmSettings {
  std::string config, job, partition;  ///< the output of `scontrol show`; empty if unknown
  bool supervised = false;             ///< the batch script of `lockstep slurm` launched this rank
  bool reachable = false;              ///< this rank is a task of a job step, or it has a stop file
  std::optional<double> save_s = {};   ///< the last measured save time
};

[[nodiscard]] Finding assess_slurm(const SlurmSettings& settings);

/// Only rank 0 asks the controller.
[[nodiscard]] Finding check_slurm(Job& job);

}  // namespace lockstep::doctor
