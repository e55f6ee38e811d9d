#include "trainer/setup/parts.h"

#include <algorithm>

#include "core/config/config_text.h"
#include "core/config/setting_value.h"
#include "core/config/yaml_text.h"
#include "trainer/optim/parameter_rates.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/placement.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::trainer {

namespace {

/// Library threads of a rank's compute stream; a GPU's needs none.
int threads_of(const Config& config, Device device) {
  return device.kind == DeviceKind::cuda
             ? 1
             : static_cast<int>(device_settings(config, device).integer("threads"));
}

/// The dtype that `train.precision` computes in.
Dtype compute_dtype(const Config& config, Device device) {
  const std::string precision = config.section("train").text("precision");
  const bool gpu = device.kind == DeviceKind::cuda;
  if (!gpu && (precision == "tf32" || precision == "f16" || precision == "fp8")) {
    throw Error(Fault::config, "train.precision " + precision + " needs a GPU",
                "set train.precision to f32 or bf16, or device: cuda");
  }
  if (precision == "fp8") return Dtype::bf16;  // but for products
  return precision == "tf32" ? Dtype::f32 : dtype_named(precision);
}

/// The dtype of the gradient array.
Dtype gradient_dtype(const Config& config, Device device) {
  const Options train = config.section("train");
  const Dtype dtype = dtype_named(train.text("gradients"));
  if (dtype == Dtype::f32) return dtype;
  const auto refuse = [](const std::string& why, const std::string& hint) {
    throw Error(Fault::config, "train.gradients bf16 " + why, hint);
  };
  if (device.kind != DeviceKind::cuda)
    refuse("needs a GPU",
           "set device: cuda, or train.gradients to f32; compress.name=bf16 sends 16-bit gradients on any "
           "device");
  if (compute_dtype(config, device) != Dtype::bf16)
    refuse("needs train.precision bf16 or fp8", "set train.precision to bf16, or train.gradients to f32");
  return dtype;
}

StepOptions::Record recording_of(const Config& config, Device device) {
  if (device.kind != DeviceKind::cuda) return StepOptions::Record::never;
  const std::string graph = device_settings(config, device).text("graph");
  return graph == "on"    ? StepOptions::Record::always
         : graph == "off" ? StepOptions::Record::never
                          : StepOptions::Record::where_possible;
}

/// Samples of a microbatch where one rank trains by itself; 0 where section "batch" sets nothing.
std::int64_t samples_alone(const Options& batch) {
  for (const char* key : {"microbatch", "per_rank"})
    if (batch.integer(key) > 0) return batch.integer(key);
  return batch.integer("global");
}

models::ModuleOptions common_module_options(const Config& config, std::int64_t microbatch, bool training) {
  models::ModuleOptions options{.microbatch = microbatch, .seed = seed_of(config), .training = training};
  if (training)
    options.frozen = [rules = config.section("optimizer").texts("rates")](const std::string& name) {
      return freezes(rules, name);
    };
  return options;
}

}  // namespace

std::uint64_t seed_of(const Config& config) {
  return static_cast<std::uint64_t>(config.section("run").integer("seed"));
}

bool set_by_user(const Config& config, std::string_view key) {
  return std::ranges::any_of(yaml_leaves(config.resolved(), "the config"), [&](const YamlLeaf& leaf) {
    return (leaf.path == key || leaf.path.starts_with(std::string(key) + ".")) &&
           leaf.comment != kDefaultOrigin && leaf.comment != kAutomaticOrigin;
  });
}

std::string with_origin(const std::string& value, bool by_user) {
  return by_user ? value : value + " (chosen by Lockstep)";
}

BatchPlan plan_of(const Config& config, const data::DataSource& source, int rank, int ranks,
                  const BatchSize& size) {
  // A dedicated parameter server gets some worker's shard, and never trains on it.
  const int workers = ranks - sync_options(config, ranks).traits.server_ranks;
  BatchPlan plan = plan_batches(size, config.section("train"), source.spec().samples, rank % workers, workers,
                                source.spec().tail, [&](const data::Shard& shard, std::int64_t microbatch) {
                                  return source.steps_per_epoch(shard, microbatch);
                                });
  if (const std::int64_t most = source.spec().portion.most; most > 0) {
    // Every rank has room for the busiest one's part of a step.
    const auto parts = [](std::int64_t all, std::int64_t each) {
      return data::steps_of(all, each, data::Tail::wrap);
    };
    const std::int64_t rows = parts(most, plan.steps_per_epoch),
                       given = config.section("batch").integer("microbatch");
    plan.shard = data::shard_of(rank, ranks, ranks * (given > 0 ? parts(rows, given) : 1));
    plan.microbatch = parts(rows, plan.shard.count);
  }
  plan.shard.rank = rank;
  plan.shard.ranks = ranks;
  return plan;
}

std::unique_ptr<data::Loader> open_training_loader(const Config& config, const data::DataSource& source,
                                                   const BatchPlan& plan, Device device,
                                                   std::int64_t lookahead) {
  return source.make_loader(
      {.seed = seed_of(config),
       .microbatch = plan.microbatch,
       .shard = plan.shard,
       .tail = source.spec().tail,
       .train = true,
       .prefetch = data::LoaderOptions{}.prefetch + static_cast<int>(lookahead),
       .allocate = [device](std::size_t bytes) { return allocate_staging(device, bytes); },
       .steps_per_epoch = plan.steps_per_epoch});
}

std::int64_t evaluation_microbatch(const Config& config) {
  const Options batch = config.section("batch");
  if (batch.integer("microbatch") > 0) return batch.integer("microbatch");
  const std::int64_t given = std::max(batch.integer("per_rank"), batch.integer("global"));
  return std::clamp<std::int64_t>(given, 1, 256);
}

models::ModuleOptions planning_options(const Config& config, std::int64_t microbatch, int ranks) {
  models::ModuleOptions options = common_module_options(config, microbatch, true);
  options.backend = "reference";
  options.backend_options.ranks = ranks;
  options.plan_only = true;
  return options;
}

models::ModuleOptions module_options(const Config& config, Device device, std::int64_t microbatch,
                                     bool training) {
  models::ModuleOptions options = common_module_options(config, microbatch, training);
  options.backend = backend_on(device, config);
  options.backend_options.device = device;
  options.backend_options.compute = compute_dtype(config, device);
  options.backend_options.fp8 = config.section("train").text("precision") == "fp8";
  options.backend_options.fp8_scores = config.section("init").text("weights").empty();
  options.backend_options.tf32 = config.section("train").text("precision") == "tf32";
  if (training) options.backend_options.gradients = gradient_dtype(config, device);
  options.backend_options.repeatable = config.section("train").boolean("reproducible");
  options.backend_options.threads = threads_of(config, device);
  if (options.backend == "cpu")
    options.backend_options.winograd = device_settings(config, device).boolean("winograd");
  if (device.kind == DeviceKind::cuda)
    options.backend_options.tune =
        device_settings(config, device).boolean("tune") && !options.backend_options.repeatable;
  return options;
}

StepOptions step_options(const Config& config, const BatchPlan& plan, Device device, bool resumed) {
  const Options train = config.section("train");
  StepOptions options;
  options.microbatches = plan.shard.count;
  options.global_microbatches = plan.shard.per_step;
  options.reproducible = train.boolean("reproducible");
  options.overlap = config.section("exchange").boolean("overlap");
  options.rule.clip_norm = train.real("clip_norm");
  options.ema = {.decay = static_cast<float>(train.real("ema")),
                 .warmup = train.used_if(train.real("ema") > 0, "train.ema is 0").boolean("ema_warmup")};
  options.own_norm = config.section("run").boolean("noise_scale");
  options.shard = config.section("optimizer").boolean("shard");
  options.update_scope = optimizers().row(config.part_name("optimizer")).traits.scope;
  options.rule.scaling.dynamic = train.text("precision") == "f16";
  options.rule.scaling.first = static_cast<float>(
      train.used_if(options.rule.scaling.dynamic, "train.precision is not f16").real("loss_scale"));
  options.record = recording_of(config, device);
  options.sync = sync_options(config, plan.shard.ranks, resumed);
  options.exchange = exchange_options(config, options.sync);
  options.exchange.device = device;
  options.exchange.compression.steps = plan.steps;
  if (const SyncTraits& rule = options.sync.traits; rule.local()) {
    const int workers = plan.shard.ranks - rule.server_ranks;
    options.replica_microbatches = 0;
    for (const int rank : rule.replica_of(plan.shard.rank))
      if (rank < workers)
        options.replica_microbatches += data::shard_of(rank, workers, plan.shard.per_step).count;
  }
  const bool outlasts_scale =
      options.sync.traits.delay > 0 || (options.sync.traits.bulk() && options.exchange.compression.any());
  options.rule.scaling.unscale_early = options.rule.scaling.dynamic && outlasts_scale;
  return options;
}

EvaluationOptions evaluation_options(const Config& config, std::int64_t microbatch) {
  EvaluationOptions options;
  options.metric = config.part_name("metric");
  options.metric_settings = config.part("metric");
  options.seed = seed_of(config);
  options.microbatch = microbatch;
  options.microbatches = config.section("eval").integer("microbatches");
  // `train --steps` has shortened the evaluation, and should fail where the full one would.
  options.partial_tail = options.microbatches > 0 && !set_by_user(config, "eval.microbatches");
  options.counted = samples_alone(config.section("batch"));
  options.views = config.section("eval").integer("views");
  return options;
}

std::unique_ptr<Stream> compute_stream(const Config& config, Device device) {
  return make_stream(device, {.name = "compute", .threads = threads_of(config, device)});
}

}  // namespace lockstep::trainer
