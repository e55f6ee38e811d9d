// Selects the algorithms of a run's gradient exchange. A resumed run keeps its order of summation.
#pragma once

#include "comm/compress/options.h"
#include "trainer/setup/run_plan.h"

namespace lockstep::trainer {

/// Sets the algorithm, `compressed_by`, `unstaged` and `placement` of `plan`, and adds its notes. Throws
/// Fault::config if the algorithm's settings do not suit the ranks.
void plan_all_reduce(const Config& config, const RunSite& site, const comm::CompressionOptions& compression,
                     RunPlan& plan);

}  // namespace lockstep::trainer
