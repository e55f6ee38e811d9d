// Training of the built-in models on HDF5 datasets, as a config with config_schema() describes it.
#pragma once

#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "trainer/run/training.h"

namespace lockstep::trainer {

/// The model that the config names, which may be a PyTorch model. `config` must outlive the workload.
[[nodiscard]] std::unique_ptr<Workload> builtin_workload(const Config& config);
/// The HDF5 datasets, with a built-in model if make_module() is called.
[[nodiscard]] std::unique_ptr<Workload> hdf5_workload(const Config& config);

/// The functions of run_plan.h and training.h for builtin_workload().
[[nodiscard]] RunPlan plan_run(const Config& config, const RunSite& site);
RunPlan require_plan(const Config& config, const RunSite& site);
[[nodiscard]] Outcome train(const Config& config, comm::World& world, RunLog& log,
                            const TrainingOptions& options);

/// For commands that build no model: opens the data and plans the model without memory. Throws what training
/// would throw for either.
[[nodiscard]] std::vector<Error> model_conflicts(const Config& config, const RunPlan& plan, int ranks);

/// The output of --dry-run: FLOPs, parameters, memory, buckets and traffic of one rank.
[[nodiscard]] std::string describe_plan(const Config& config, int ranks, bool one_node,
                                        const std::optional<ResumePoint>& resumed = {});

}  // namespace lockstep::trainer
