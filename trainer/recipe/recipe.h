// Planning, describing and training from a config alone, whichever kind of model it names.
#pragma once

#include <optional>
#include <string>

#include "trainer/external/torch_model.h"
#include "trainer/run/training.h"
#include "trainer/setup/batch_plan.h"

namespace lockstep::trainer {

// The functions of run_plan.h and training.h for workload_of(config).

[[nodiscard]] inline RunPlan plan_run(const Config& config, const RunSite& site) {
  return plan_run(config, site, workload_of(config)->traits());
}
inline RunPlan require_plan(const Config& config, const RunSite& site) {
  return require_plan(config, site, workload_of(config)->traits());
}
[[nodiscard]] inline Outcome train(const Config& config, comm::World& world, RunLog& log,
                                   const TrainingOptions& options) {
  return train(config, world, workload_of(config), log, options);
}

/// The output of --dry-run: FLOPs, parameters, memory, buckets and traffic of one rank.
[[nodiscard]] std::string describe_plan(const Config& config, int ranks, bool one_node,
                                        const std::optional<ResumePoint>& resumed = {});

}  // namespace lockstep::trainer
