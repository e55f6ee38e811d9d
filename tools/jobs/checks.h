// Pre-submission checks. They use this machine and this build, which may differ from the job's.
#pragma once

#include <string>
#include <vector>

#include "core/error.h"
#include "tools/jobs/request.h"

namespace lockstep::jobs {

/// Each finding appears once, however many members of a sweep share it.
struct JobFindings {
  std::vector<Error> failures;        ///< the job would fail: missing files, a missing device
  std::vector<std::string> warnings;  ///< it would waste resources, or cannot be checked here
  std::vector<int> fewer_nodes;       ///< those of the job on which every run keeps its global batch
};

/// Throws Fault::config for settings that training would reject on any machine.
[[nodiscard]] JobFindings check_job(const SlurmRequest& request);

}  // namespace lockstep::jobs
