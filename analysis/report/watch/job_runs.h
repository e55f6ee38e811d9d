// Finds the run directory of a Slurm job: in the start of its log, or below runs/.
#pragma once

#include <string>

#include "core/system/slurm_queue.h"

namespace lockstep::report::watch {

/// "4711", or "4711_3" for a task of a job array.
[[nodiscard]] bool is_job_id(const std::string& word);

/// Empty if the job has not used one yet. Also looks in the current directory, because Slurm forgets a job
/// minutes after its end; `record` is then empty.
[[nodiscard]] std::string run_of_job(const std::string& job, const SlurmRecord& record);

}  // namespace lockstep::report::watch
