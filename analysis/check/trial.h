// A trial: the first steps of a training run in one process, with the schedule and batch sizes of the real
// run. `lockstep check` starts each trial as a new process, which leaves a Trial record in its run directory.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "comm/transport.h"
#include "core/config/options.h"
#include "job/report/run_files.h"

namespace lockstep::check {

/// The step of the checkpoint from which a second trial resumes.
inline constexpr std::int64_t kResumeStep = 2;

struct Trial {
  std::string recipe, evaluation;     ///< as in the start-up summary; empty if the run did not start
  std::vector<std::string> warnings;  ///< from the log of the run
  bool deterministic = true;          ///< whether the device's kernels promise repeatable results
  std::int64_t steps = 0, planned_steps = 0, epoch_steps = 0;
  std::string hashes;                  ///< of the parameters and buffers after `steps`
  std::int64_t microbatches = 0;       ///< the number of full ones that were evaluated; 0: no evaluation
  trainer::NamedValues values;         ///< the results of that evaluation
  std::int64_t partial_samples = 0;    ///< the size of the real evaluation's last microbatch; 0 if it is full
  trainer::RunOutcome whole, partial;  ///< the errors in evaluating the full microbatches and the partial one
};

/// Returns a config with which one process trains like `ranks` ranks, by gradient accumulation. A
/// synchronisation rule is replaced with bulk if it needs several ranks, or many steps to stop. Throws
/// Fault::config if the real run would.
[[nodiscard]] Config trial_config(const Config& config, int ranks);

/// Trains in `directory`, and evaluates unless it has resumed from a checkpoint there. Throws the errors of
/// training, and records those of evaluation. The model's code must be loaded.
void run_trial(const Config& config, int ranks, comm::World& world, const std::string& directory);

/// Returns the record that run_trial() has left in `directory`. After a failure, it is filled in only partly.
[[nodiscard]] Trial read_trial(const std::string& directory);

}  // namespace lockstep::check
