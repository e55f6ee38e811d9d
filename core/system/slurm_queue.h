// What Slurm's controller knows of a job and its environment does not say.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace lockstep {

struct SlurmRecord {
  std::string state;                     ///< "RUNNING"; empty: no such job is known any more
  std::optional<std::int64_t> end = {};  ///< when its time is up, in seconds since 1970

  /// True when nothing of the job runs and nothing of it will write again.
  [[nodiscard]] bool over() const;
};

/// Asks `scontrol` and blocks for `patience_s` at most. Empty where there is no scontrol or no answer. One
/// rank asks for all: controllers serve thousands of jobs.
[[nodiscard]] std::optional<SlurmRecord> ask_slurm(const std::string& job, double patience_s = 3);

/// Reads what `scontrol show job` prints with times in seconds.
[[nodiscard]] SlurmRecord read_slurm_record(std::string_view text);

}  // namespace lockstep
