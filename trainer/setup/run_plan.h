// The one validation of a training configuration. `train`, `--dry-run`, `slurm`, `scale`, `forecast` and
// `doctor` all call plan_run(), so they accept the same configurations, and each reports all conflicts at
// once.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "core/tensor/parameters.h"
#include "trainer/setup/batch_plan.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

/// The run's environment, as far as the caller knows it. Checks that depend on an unknown field are skipped.
struct RunSite {
  std::optional<int> ranks = {};  ///< none: several
  std::optional<DeviceKind> device = {};
  bool one_node = true;
  std::optional<ResumePoint> resumed = {};  ///< of the checkpoint that it resumes from
};

/// What validation must know about the model and the data before either exists.
struct WorkloadTraits {
  /// The setting that makes the module all-reduce through BackendOptions::sum, or empty if it does not.
  std::string synchronised_norm = {};
  /// The setting that makes the sample order depend on the number of ranks, or empty.
  std::string rank_dependent_order = {};
  /// Throws Fault::config for invalid settings of the workload. May be empty.
  std::function<void()> check = {};
};

struct RunPlan {
  BatchSize batch;        ///< zero if the number of ranks is unknown
  bool balanced = false;  ///< batch.balance is in effect
  SyncOptions sync;
  std::string algorithm;  ///< the name of `all_reduce`
  std::shared_ptr<const comm::Schedule> all_reduce;
  std::shared_ptr<const comm::Schedule> compressed_by;  ///< for CompressionOptions::algorithm
  bool unstaged = false;  ///< the run keeps the algorithms with which it began; see ResumePoint
  /// That of the checkpoint, if the resumed run keeps its order of summation.
  std::optional<comm::Topology> placement = {};
  std::vector<std::string> notes;  ///< for the log
  std::vector<Error> conflicts;    ///< the plan is usable only if this is empty
};

/// Pure: reads no file, uses no device and does not communicate.
[[nodiscard]] RunPlan plan_run(const Config& config, const RunSite& site, const WorkloadTraits& workload);

/// Pure. The conflicts of a usable plan with the model's parameters, which are known once the data is open.
[[nodiscard]] std::vector<Error> model_conflicts(const Config& config, const RunPlan& plan,
                                                 const SlotLayout& parameters, int ranks);

/// Throws the only conflict, or one Fault::config that lists several.
void require_none(const std::vector<Error>& conflicts);

/// plan_run(), then require_none().
RunPlan require_plan(const Config& config, const RunSite& site, const WorkloadTraits& workload);

}  // namespace lockstep::trainer
