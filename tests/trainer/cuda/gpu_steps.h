// One rank's step engine on a GPU, with two steps in flight as in training.
#pragma once

#include <algorithm>
#include <functional>
#include <map>
#include <optional>

#include "tests/support/gpu.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/run/step_engine.h"

namespace lockstep::trainer {

inline Config gpu_steps_config(const ScratchDirectory& scratch, Overrides overrides) {
  write_tiny_images(scratch.path() + "/images.h5");
  overrides.insert(overrides.begin(), {"model.name=mlp", "model.mlp.hidden=[8]", "batch.global=12",
                                       "optimizer.name=adamw", "train.ema=0.9", "device.name=cuda",
                                       "device.cuda.tune=false", "exchange.first_bucket_mib=0.0001"});
  return tiny_config(scratch.path(), "images", overrides);
}

struct GpuSteps {
  int collected = 0;
  std::optional<Error> error;
  std::map<std::string, std::vector<std::byte>> state;  ///< the contents of a checkpoint
};

/// Stops at the first error, but collects the steps in flight. `before` is called before each step.
inline GpuSteps run_gpu_steps(const Config& config, comm::Collectives& ranks, int steps,
                              const std::function<void(int)>& before = {},
                              const std::map<int, StepShare>& shares = {}) {
  const auto data = open_dataset(config);
  const BatchPlan plan = plan_of(config, *data, ranks.rank(), ranks.size());
  const auto source = training_source(config, *data);
  const auto loader = open_training_loader(config, source, plan, kGpu);
  GraphReplica replica(config, source.samples(), module_options(config, kGpu, plan.microbatch, true));
  const auto optimizer = optimizers().create(config.part_name("optimizer"), config.part("optimizer"),
                                             replica.store().layout(), kGpu);
  const auto compute = make_stream(kGpu);
  StepEngine engine(replica, *optimizer, ranks, step_options(config, plan, kGpu), *compute);
  GpuSteps result;
  for (int step = 0; (step < steps && !result.error) || engine.in_flight() > 0;) {
    try {
      if (step < steps && !result.error && engine.in_flight() < 2) {
        if (before) before(step);
        if (shares.contains(step)) engine.set_share(shares.at(step));
        engine.enqueue(step++, 0.01f, *loader);
      } else {
        static_cast<void>(engine.collect());
        ++result.collected;
      }
    } catch (const Error& error) {
      if (!result.error) result.error = error;
    }
  }
  StateMap saved;
  StateWriter writer(saved);
  try {
    engine.save(writer);
  } catch (const Error&) {
    if (!result.error) throw;  // after a sticky error, the GPU cannot be read
  }
  for (const auto& [name, entry] : saved.entries) result.state[name] = entry.bytes;
  return result;
}

}  // namespace lockstep::trainer
