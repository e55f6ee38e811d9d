// The parts of a run, made from the config in the order in which they depend on each other. Shared by
// training, evaluation and the plan that --dry-run prints.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/source.h"
#include "job/settings/network.h"
#include "trainer/metric/evaluate.h"
#include "trainer/setup/batch_plan.h"
#include "trainer/step/options.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

[[nodiscard]] std::uint64_t seed_of(const Config& config);

[[nodiscard]] BatchPlan plan_of(const Config& config, const data::DataSource& source, int rank, int ranks,
                                const BatchSize& size);

/// The training loader of a shard, with its tensors in the memory from which `device` copies fastest.
/// `lookahead` is the number of microbatches that Loader::peek() must reach.
[[nodiscard]] std::unique_ptr<data::Loader> open_training_loader(const Config& config,
                                                                 const data::DataSource& source,
                                                                 const BatchPlan& plan, Device device,
                                                                 std::int64_t lookahead = 0);

/// Throws Fault::config for a precision that the device does not support.
[[nodiscard]] models::ModuleOptions module_options(const Config& config, Device device,
                                                   std::int64_t microbatch, bool training);
/// For planning a module without memory, on the reference backend, which every machine has.
[[nodiscard]] models::ModuleOptions planning_options(const Config& config, std::int64_t microbatch,
                                                     int ranks);

[[nodiscard]] StepOptions step_options(const Config& config, const BatchPlan& plan, Device device,
                                       bool resumed = false);

[[nodiscard]] EvaluationOptions evaluation_options(const Config& config, std::int64_t microbatch);

/// The compute stream of a replica.
[[nodiscard]] std::unique_ptr<Stream> compute_stream(const Config& config, Device device);

/// Samples of a microbatch in evaluation, also when the config's batch says nothing that fits one rank.
[[nodiscard]] std::int64_t evaluation_microbatch(const Config& config);

/// Whether the user has set `key`, such as "optimizer.name", or any key below it. Unlike Options::given(),
/// this is false for a value that Lockstep filled in, such as the learning rate of a Python file.
[[nodiscard]] bool set_by_user(const Config& config, std::string_view key);
/// Marks a value in the start-up summary unless set_by_user().
[[nodiscard]] std::string with_origin(const std::string& value, bool by_user);

}  // namespace lockstep::trainer
