#include "tools/forecast/load.h"

#include <algorithm>
#include <map>
#include <optional>
#include <string>

#include "comm/buckets.h"
#include "core/dtype.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/builtin/workload.h"
#include "trainer/external/torch_data.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/synchronisation.h"
#include "trainer/step/step_reduction.h"

namespace lockstep::forecast {

namespace {

/// Shares of the work do not depend on it; batch norms need more than one value.
constexpr std::int64_t kPlannedSamples = 2;

/// By name of a parameter: the part of backward after which its gradient is complete. A shared one waits for
/// the first layer that uses it.
std::map<std::string, double> completion_of(const trainer::GraphReplica& replica) {
  const std::vector<models::NodeReport> kernels = replica.executor().report();
  std::map<std::string, double> done_after;  // by kernel
  double done = 0;
  for (auto kernel = kernels.rbegin(); kernel != kernels.rend(); ++kernel) {
    done += kernel->work.backward_flops + (kernel->repeated ? kernel->work.forward_flops : 0);
    done_after[kernel->name] = done;
  }
  std::map<std::string, double> complete;
  double after = done;
  for (const models::Node& node : replica.graph().nodes()) {
    if (const auto kernel = done_after.find(node.name); kernel != done_after.end()) after = kernel->second;
    for (const int parameter : node.parameters) {
      double& latest = complete[replica.graph().parameters()[static_cast<std::size_t>(parameter)].name];
      latest = std::max(latest, done > 0 ? after / done : 1);
    }
  }
  return complete;
}

double forward_share(const trainer::GraphReplica& replica) {
  double forward = 0, all = 0;
  for (const models::NodeReport& kernel : replica.executor().report()) {
    forward += kernel.work.forward_flops;
    all += kernel.work.forward_flops * (kernel.repeated ? 2 : 1) + kernel.work.backward_flops;
  }
  return all > 0 ? forward / all : 0;
}

double flops_of(const trainer::GraphReplica& replica) {
  double flops = 0;
  for (const models::NodeReport& kernel : replica.executor().report())
    flops += kernel.work.forward_flops + kernel.work.backward_flops;
  return flops;
}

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

ModelTimeline graph_timeline(const Config& config, const GivenSamples& given, std::int64_t microbatch) {
  const PlannedSamples samples = planned_samples(config, given);
  const trainer::GraphReplica replica = trainer::plan_model(config, samples.spec, microbatch);
  return {replica.spec(), completion_of(replica), forward_share(replica), flops_of(replica), samples.note};
}

/// Runs the model once, on its data or on zeros of the given shape.
ModelTimeline torch_timeline(const Config& config, const GivenSamples& given, std::int64_t microbatch) {
  std::optional<trainer::TorchData> data;
  PlannedSamples samples;
  if (given.input.rank() == 0 && given.classes == 0)
    data.emplace(config);
  else
    samples = planned_samples(config, given);
  const auto model = trainer::make_torch_module(
      config, data ? data->task() : trainer::ExternalTask{data::features_of(samples.spec)},
      trainer::planning_options(config, microbatch, 1));
  const trainer::TorchProfile profile = trainer::torch_profile();
  return {model->spec(), profile.ready,
          profile.forward_flops / std::max(1.0, profile.forward_flops + profile.backward_flops),
          profile.forward_flops + profile.backward_flops, samples.note};
}

ModelTimeline timeline_of(const Config& config, const GivenSamples& given, std::int64_t microbatch) {
  return (trainer::is_torch_model(config) ? torch_timeline : graph_timeline)(config, given, microbatch);
}

}  // namespace

double count_flops(const Config& config, std::int64_t microbatch) {
  return timeline_of(config, {}, microbatch).flops / static_cast<double>(microbatch);
}

StepLoad load_of(const Config& config, const GivenSamples& given) {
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
