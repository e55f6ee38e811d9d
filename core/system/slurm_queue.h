// Job information that is available from the Slurm controller but not from the environment.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace lockstep {

struct SlurmRecord {
  std::string state;                       ///< "RUNNING"; empty: the job is no longer known
  std::optional<std::int64_t> end = {};    ///< time limit as a Unix time
  std::string id = {};                     ///< for a task of a job array, its own number
  std::string reason = {};                 ///< why it waits
  std::string directory = {}, log = {};    ///< its working directory and its standard output
  std::optional<std::int64_t> start = {};  ///< as a Unix time

  /// True when the job has no running process and will not write again.
  [[nodiscard]] bool over() const;
};

/// Runs `scontrol`, blocking for at most `patience_s`. Empty if it is missing or does not respond. Call it on
/// one rank only, to limit the load on the controller.
[[nodiscard]] std::optional<SlurmRecord> query_slurm_job(const std::string& job, double patience_s = 3);

/// Parses the output of `scontrol show job` with times in seconds.
[[nodiscard]] SlurmRecord read_slurm_record(std::string_view text);

}  // namespace lockstep
