#include "trainer/run/run_facts.h"

#include <spdlog/fmt/fmt.h>

#include "comm/device_transport.h"
#include "trainer/run/training.h"
#include "trainer/setup/input_paths.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"

namespace lockstep::trainer {

namespace {

/// ", GPU messages by NCCL 2.28.9"; empty where there are none.
std::string messages_text(const Config& config, const comm::World& world, Device device) {
  if (device.kind != DeviceKind::cuda) return {};
  const std::string by =
      comm::gpu_messages_text(config.part_name("transport"), config.part("transport"), world);
  return by.empty() ? by : ", GPU communication by " + by;
}

}  // namespace

RunFacts facts_of(const Config& config, const comm::World& world, const BatchPlan& plan,
                  const data::SourceSpec& samples, Device device) {
  const bool tokens = !samples.features.empty() && samples.features.front().tokens;
  RunFacts facts;
  facts.config = stored_config_text(config);
  facts.data = samples.name;
  facts.device = backend_on(device, config);
  facts.simulated_link = world.simulated_link();
  facts.world = world.description() + messages_text(config, world, device);
  facts.ranks = world.size();
  facts.global_batch = samples.own_batch > 0 ? samples.own_batch : plan.global;
  facts.batch_varies = samples.own_batch_varies;
  facts.microbatch = (facts.global_batch + plan.shard.per_step - 1) / plan.shard.per_step;
  facts.microbatches_per_step = plan.shard.per_step;
  facts.steps = plan.steps;
  facts.steps_per_epoch = plan.steps_per_epoch;
  facts.samples = samples.samples;
  facts.seed = config.section("run").integer("seed");
  facts.unit = tokens ? "tokens" : "samples";
  facts.units_per_sample = tokens ? static_cast<double>(samples.features.front().shape.count()) : 1.0;
  return facts;
}

void describe_recipe(const Config& config, std::map<std::string, std::string> own,
                     const std::string& criterion, RunFacts& facts) {
  const auto part = [&](const std::string& kind) {
    return with_origin(config.part_name(kind), set_by_user(config, kind + ".name"));
  };
  const std::string peak = fmt::format("{:g}", config.section("rate").real("peak"));
  own.try_emplace("optimizer",
                  part("optimizer") + " with lr " + with_origin(peak, set_by_user(config, "rate.peak")));
  own.try_emplace("schedule", part("rate_shape"));
  own.try_emplace("loss", "of the model");
  facts.recipe =
      fmt::format("optimizer {}; schedule {}; loss {}", own["optimizer"], own["schedule"], own["loss"]);
  own.try_emplace("split", "the evaluation data");
  facts.evaluation = criterion.empty()
                         ? "never (eval.split is none)"
                         : fmt::format("{}; best checkpoint by {}", own["split"],
                                       with_origin(criterion, set_by_user(config, "eval.best")));
}

}  // namespace lockstep::trainer
