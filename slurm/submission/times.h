// How long a job may take, and how much of that saving a checkpoint needs.
#pragma once

#include <optional>
#include <string>

#include "slurm/job.h"

namespace lockstep::slurm {

/// Parses an sbatch time limit ("30", "1:00:00", "2-12") into seconds; nullopt for UNLIMITED. Throws
/// Fault::config if it is invalid.
[[nodiscard]] std::optional<long> time_limit_s(const std::string& time);

/// Seconds before the time limit at which to signal a run so that it can save a checkpoint; at most a quarter
/// of `limit_s`. `save_s` is the measured save time, or 0 if unknown.
[[nodiscard]] int lead_time_s(double save_s, std::optional<long> limit_s);

/// The longest checkpoint save time logged in `run_directory`, in seconds; 0 if unknown.
[[nodiscard]] double measured_save_s(const std::string& run_directory);

/// Validates the time limit. Unless `job.lead_s` is set, derives it from the newest run of the same config.
void add_lead_time(Job& job);

}  // namespace lockstep::slurm
