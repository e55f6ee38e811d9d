// The one validation of a training configuration. `train`, `--dry-run`, `slurm`, `scale`, `forecast` and
// `doctor` all call plan_run(), so they accept the same configurations, and each reports all conflicts at
// once.
#pragma once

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

struct RunPlan {
  BatchSize batch;  ///< zero if the number of ranks is unknown
  SyncOptions sync;
  std::shared_ptr<const comm::Schedule> all_reduce;
  std::vector<std::string> notes;  ///< for the log
  std::vector<Error> conflicts;    ///< the plan is usable only if this is empty
};

/// Pure: reads no file, uses no device and does not communicate.
[[nodiscard]] RunPlan plan_run(const Config& config, const RunSite& site);

/// Pure. The conflicts of a usable plan with the model's parameters, which are known once the data is open.
[[nodiscard]] std::vector<Error> model_conflicts(const Config& config, const RunPlan& plan,
                                                 const SlotLayout& parameters, int ranks);

/// For commands that build no model: opens the data, plans the model without memory, and returns the same.
/// Throws what training would throw for the data or the model.
[[nodiscard]] std::vector<Error> model_conflicts(const Config& config, const RunPlan& plan, int ranks);

/// Throws the only conflict, or one Fault::config that lists several.
void require_none(const std::vector<Error>& conflicts);

/// plan_run(), then require_none().
RunPlan require_plan(const Config& config, const RunSite& site);

}  // namespace lockstep::trainer
