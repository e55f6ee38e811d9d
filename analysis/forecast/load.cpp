#include "analysis/forecast/load.h"

#include <algorithm>
#include <map>
#include <optional>
#include <string>

#include "comm/buckets.h"
#include "comm/compress/auto/auto_choice.h"
#include "core/dtype.h"
#include "trainer/builtin/training_data.h"
#include "trainer/recipe/recipe.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/synchronisation.h"
#include "trainer/step/step_reduction.h"

namespace lockstep::forecast {

namespace {

/// Shares of the work do not depend on it; batch norms need more than one value.
constexpr std::int64_t kPlannedSamples = 2;

/// Statistics of normalisation layers and the step's own numbers, which go out before all gradients.
StepLoad::Sum agreement_of(const models::ModuleSpec& spec) {
  const std::int64_t elements = spec.statistics_count() + trainer::kTailElements;
  return {0, {.summed = static_cast<double>(elements) * sizeof(float)}};
}

struct ModelTimeline {
  models::ModuleSpec spec;
  std::map<std::string, double> complete;
  double forward = 0, flops = 0;
  std::string note;
};

ModelTimeline timeline_of(const Config& config, const GivenSamples& given, std::int64_t microbatch) {
  const auto workload = trainer::workload_of(config);
  // A static graph needs only shapes. Another model runs once, on its data or on zeros of the given shape.
  std::optional<trainer::TrainingData> data;
  PlannedSamples samples;
  if (!workload->needs().builtin_kernels && given.input.rank() == 0 && given.classes == 0)
    data.emplace(config, *workload);
  else
    samples = planned_samples(config, given);
  const trainer::Replica replica =
      workload->make_replica(data ? data->inputs() : trainer::ModelInputs{&samples.spec},
                             trainer::planning_options(config, microbatch, 1), {});
  const trainer::ModelProfile profile = workload->profile(replica);
  const double flops = profile.forward_flops + profile.backward_flops;
  return {replica.spec(), profile.ready,
          profile.forward_flops / std::max(1.0, flops + profile.recomputed_flops), flops, samples.note};
}

}  // namespace

double count_flops(const Config& config, std::int64_t microbatch) {
  return timeline_of(config, {}, microbatch).flops / static_cast<double>(microbatch);
}

StepLoad load_of_levels(const Config& config, std::size_t levels,
                        const std::function<StepLoad(const Config&)>& make) {
  StepLoad load = make(config.with({"compress.name=none"}));
  for (std::size_t level = 1; level < levels; ++level)
    load.levels.push_back(make(config.with({std::string("compress.name=") + comm::kAutoLevels.at(level)})));
  return load;
}

StepLoad load_of(const Config& config, const GivenSamples& given) {
  if (config.part_name("compress") == "auto")  // its last level needs the audit of a script
    return load_of_levels(config, comm::kAutoLevels.size() - 1,
                          [&](const Config& level) { return load_of(level, given); });
  const trainer::RunPlan plan = trainer::plan_run(config, {});
  const ModelTimeline model = timeline_of(config, given, kPlannedSamples);
  const SlotLayout& all = model.spec.parameters;
  const SlotLayout layout = all.trainable();
  const comm::ExchangeOptions exchange = trainer::exchange_options(config);
  const double narrower =
      static_cast<double>(size_of(dtype_named(config.section("train").text("gradients")))) / sizeof(float);
  const bool overlap = config.section("exchange").boolean("overlap");
  const Options batch = config.section("batch");
  StepLoad load{.sums = {agreement_of(model.spec)},
                .parameters = model.spec.parameter_count(),
                .forward = model.forward,
                .flops_per_sample = model.flops / kPlannedSamples,
                .batch = std::max<std::int64_t>(
                    1, batch.integer(batch.integer("per_rank") > 0 ? "per_rank" : "global")),
                .microbatch = batch.integer("microbatch"),
                .note = model.note,
                .config = std::make_shared<const Config>(config),
                .layout = layout,
                .buffer_bytes = static_cast<double>(model.spec.buffers.stored_count()) * sizeof(float),
                .compressor = exchange.compression.any() ? exchange.compression.name : ""};
  for (const Error& conflict : plan.conflicts.empty()
                                   ? trainer::model_conflicts(config, plan, all, trainer::kSeveralRanks)
                                   : plan.conflicts)
    load.conflicts.emplace_back(conflict.what());
  if (plan.sync.traits.local() && trainer::momentum_conflicts(config, plan.sync).empty())
    load.message = comm::plan_message(layout, exchange.compression);
  for (const comm::Bucket& bucket :
       comm::split_into_buckets(layout, exchange.bucket_bytes, exchange.first_bucket_bytes)) {
    double ready = overlap ? 0 : 1;
    for (int slot = bucket.first_slot; slot < bucket.last_slot; ++slot)
      ready = std::max(ready, model.complete.at(layout.slots()[static_cast<std::size_t>(slot)].name));
    load.sums.push_back({ready, comm::wire_shares(layout, bucket, exchange.compression),
                         static_cast<double>(bucket.range.count) * sizeof(float)});
    load.sums.back().wire.summed *= narrower;
  }
  return load;
}

}  // namespace lockstep::forecast
