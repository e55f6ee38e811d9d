// What --dry-run prints: operations with their FLOPs, parameters and bytes; memory; batches; buckets and what
// their exchange costs.
#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "comm/buckets.h"
#include "comm/compress/own.h"
#include "comm/tree_accumulator.h"
#include "data/loader/read_summary.h"
#include "data/loader/store_images.h"
#include "trainer/builtin/training_data.h"
#include "trainer/metric/criterion.h"
#include "trainer/optim/parameter_rates.h"
#include "trainer/recipe/recipe.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/setup/placement.h"
#include "trainer/setup/synchronisation.h"
#include "trainer/step/model_update.h"
#include "trainer/sync/wire_costs.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {

namespace {

struct ModelPlan {
  data::ReadSummary read;
  models::ModuleSpec spec;
  BatchPlan batches;
  ModelProfile profile;
  std::int64_t image_bytes = 0;  ///< of both splits, in the memory of a GPU
  std::vector<std::string> notes;
};

std::string compute_lines(const ModelProfile& model, std::int64_t microbatch) {
  return fmt::format("compute      {:.3f} GFLOP forward, {:.3f} GFLOP backward per microbatch of {}\n",
                     model.forward_flops * 1e-9, model.backward_flops * 1e-9, microbatch) +
         fmt::format("per sample   {:.5g} FLOP forward and backward\n",
                     (model.forward_flops + model.backward_flops) / static_cast<double>(microbatch)) +
         model.recomputed;
}

std::string memory_lines(const ModelPlan& model, const Optimizer& optimizer, const Options& train,
                         const StepOptions& options) {
  const SlotLayout& all = model.spec.parameters;
  const std::int64_t image_bytes = model.image_bytes;
  const SlotLayout layout = all.trainable();
  const auto elements = static_cast<double>(layout.stored_count());
  const double array = 4.0 * static_cast<double>(all.stored_count());
  const int gradient_arrays =
      train.boolean("reproducible") ? comm::tree_arrays(static_cast<int>(model.batches.shard.count)) : 1;
  const double gradient_bytes =
      elements * gradient_arrays * static_cast<double>(size_of(dtype_named(train.text("gradients"))));
  const ShardPlan shards = coarsest_shards(layout, options, model.batches.shard.ranks);
  const double optimizer_bytes =
      static_cast<double>(shards.largest_shard()) * optimizer.state_bytes_per_parameter();
  const SyncTraits& rule = options.sync.traits;
  const double delay_bytes = 4 * elements * static_cast<double>(rule.arrays);
  const char* const prediction = rule.predicts ? "; the prediction repeats each optimizer update" : "";
  const double activations = model.profile.activation_bytes,
               weights = array + model.profile.other_weight_bytes;
  return "memory per rank\n" + fmt::format("  weights      {}\n", memory_text(weights)) +
         fmt::format("  gradients    {} ({} arrays)\n", memory_text(gradient_bytes), gradient_arrays) +
         fmt::format("  optimizer    {}", memory_text(optimizer_bytes)) +
         (options.shard ? "; " + shards.text(optimizer.state_bytes_per_parameter()) : "") + "\n" +
         (rule.delay > 0 ? fmt::format("  delay        {} ({} arrays){}\n", memory_text(delay_bytes),
                                       rule.arrays, prediction)
                         : "") +
         fmt::format("  activations  {}\n", memory_text(activations)) +
         (image_bytes > 0 ? fmt::format("  images       {}\n", memory_text(static_cast<double>(image_bytes)))
                          : "") +
         fmt::format("  total        {}\n",
                     memory_text(weights + gradient_bytes + optimizer_bytes + delay_bytes + activations +
                                 static_cast<double>(image_bytes))) +
         fmt::format("  checkpoint   {} more on rank 0 while a checkpoint is written\n",
                     memory_text(array + (train.real("ema") > 0 ? 4.0 * elements : 0) + optimizer_bytes));
}

std::string bucket_line(const WireCosts& wire, const comm::Bucket& bucket, int ranks, std::int64_t step) {
  const std::string sent = "; rank 0 sends " + memory_text(static_cast<double>(wire.payload(bucket, step)));
  if (wire.compression().stated_bytes(bucket, wire.schedule(), step)) return sent + " after compression";
  if (wire.schedule().library()) return "";
  const comm::Cost cost = wire.shards().scatters()
                              ? wire.reduce_scatter(bucket)
                              : wire.schedule().stated_cost(0, ranks, bucket.range.count);
  return sent + fmt::format(" in {} messages, {} rounds", cost.messages, cost.rounds);
}

/// The mean over the last steps of the run: whole periods, after the uncompressed start.
std::string traffic_line(const WireCosts& wire, std::int64_t period, std::int64_t steps) {
  constexpr std::int64_t kSteps = 120;  // a multiple of most intervals
  const std::int64_t compressed = steps - wire.compression().exact_steps();
  std::int64_t window = std::min(compressed > 0 ? compressed : steps, std::max(kSteps, period));
  if (window > period) window -= window % period;
  double bytes = 0;
  for (std::int64_t step = steps - window; step < steps; ++step)
    bytes += static_cast<double>(wire.bytes_in(step));
  return fmt::format("  traffic of rank 0: {}{:.0f} bytes per step, averaged over the last {} steps\n",
                     wire.schedule().library() ? "about " : "", bytes / static_cast<double>(window), window);
}

std::string exchange_lines(const Config& config, const ModelPlan& model, Device device, const RunSite& site,
                           const RunPlan& run) {
  const BatchPlan& plan = model.batches;
  const int ranks = plan.shard.ranks;
  StepOptions options = step_options(config, plan, device, site.resumed.has_value());
  fit_buckets(options, model.spec.parameters.trainable());
  options.exchange.compression.algorithm = run.compressed_by;
  const WireCosts wire(model.spec, dtype_named(config.section("train").text("gradients")), options, ranks,
                       run.all_reduce);
  const std::string& name = run.algorithm;
  std::string lines = fmt::format("all-reduce algorithm {} over {} rank(s), {} bucket(s)\n", name, ranks,
                                  wire.buckets().size());
  if (name == "auto")
    lines +=
        "  the algorithm and bucket size are autotuned when a run starts; these figures are for 'shared'\n";
  if (options.exchange.compression.name == "auto")
    lines += "  the compressor is chosen when a run starts; these bytes are uncompressed\n";
  if (comm::uses_own_compressor(options.exchange.compression))
    return lines + "  the bytes of your own compressor are known only in a run\n";
  for (const comm::Bucket& bucket : wire.buckets()) {
    lines += fmt::format("  bucket {}: parameter tensors {} to {}, {}", bucket.index, bucket.first_slot,
                         bucket.last_slot - 1, memory_text(4.0 * static_cast<double>(bucket.range.count)));
    if (options.sync.traits.payload != SyncTraits::Payload::parameters)
      lines += bucket_line(wire, bucket, ranks, plan.steps - 1);
    lines += '\n';
  }
  if (const comm::Cost cost = wire.all_gather(); wire.shards().sharded())
    lines += fmt::format("  updated parameters: rank 0 sends {} in {} messages, {} rounds\n",
                         memory_text(4.0 * static_cast<double>(cost.elements)), cost.messages, cost.rounds);
  return lines + traffic_line(wire, options.sync.period, plan.steps);
}

std::string note_lines(const std::vector<std::string>& notes) {
  std::string lines;
  for (const std::string& note : notes)
    if (!note.empty()) lines += "note         " + note + "\n";
  return lines;
}

/// A plan needs no weights, so a missing file is only reported.
std::string weights_note(const Config& config) {
  try {
    if (const std::string path = config.section("init").text("weights"); !path.empty())
      static_cast<void>(open_weights(path));
    return "";
  } catch (const Error& error) {
    return std::string("training would fail at init.weights: ") + error.what();
  }
}

ModelPlan plan_of_model(const Config& config, const BatchSize& size, const models::ModuleOptions& options) {
  const auto workload = workload_of(config);
  const TrainingData data(config, *workload);
  ModelPlan model;
  if (const data::Dataset* trained = data.dataset()) {
    // A missing split is reported now, not after training.
    const auto evaluated = evaluates(config) ? open_evaluation_set(config, *trained) : nullptr;
    model.notes = data_notes(*trained, evaluated ? *evaluated : *trained);
    const Options settings = config.section("data");
    model.read = data::summarise_reading(*trained, settings, {.evaluated = evaluated.get(), .width = 13});
    const Device device = options.backend_options.device;
    if (workload->needs().builtin_kernels)  // other models receive their batches on the host
      model.image_bytes = data::stored_image_bytes(*trained, settings, true, device) +
                          (evaluated ? data::stored_image_bytes(*evaluated, settings, false, device) : 0);
  }
  model.batches = plan_of(config, data.source(), 0, options.backend_options.ranks, size);
  const Replica replica = workload->make_replica(data.inputs(), options, {});
  if (evaluates(config)) {
    EvaluationOptions how = evaluation_options(config, size.microbatch);
    how.model_metrics = [&] { return workload->make_metrics(); };
    model.notes.push_back(plan_criterion(config, plan_evaluation(replica, data.source().spec(), how)).note);
  }
  model.spec = replica.spec();
  model.profile = workload->profile(replica);
  std::ranges::move(workload->take_notes(), std::back_inserter(model.notes));
  model.notes.push_back(open_training_loader(config, data.source(), model.batches, {})->tail_note());
  return model;
}

}  // namespace

std::string describe_plan(const Config& config, int ranks, bool one_node,
                          const std::optional<ResumePoint>& resumed) {
  const Device device = lone_device(config);
  const RunSite site{ranks, device.kind, one_node, resumed};
  const RunPlan run = require_plan(config, site);
  models::ModuleOptions options = module_options(config, device, run.batch.microbatch, true);
  options.plan_only = true;
  options.backend_options.ranks = ranks;
  const ModelPlan model = plan_of_model(config, run.batch, options);
  const BatchPlan& plan = model.batches;
  const SlotLayout& layout = model.spec.parameters;
  require_none(model_conflicts(config, run, layout, ranks));
  const SlotLayout trainable = layout.trainable();
  const auto optimizer = make_optimizer(config, layout, trainable, device);
  const StepOptions step = step_options(config, plan, device, resumed.has_value());
  return config.resolved() + "\n" + model.profile.table + "\n" +
         fmt::format("parameters   {}\n", model.spec.parameter_count()) +
         compute_lines(model.profile, plan.microbatch) +
         fmt::format(
             "batch        {} samples per step in {} microbatches, {} of them on rank 0; {} steps, "
             "{} per epoch\n",
             plan.global, plan.shard.per_step, plan.shard.count, plan.steps, plan.steps_per_epoch) +
         std::accumulate(model.read.lines.begin(), model.read.lines.end(), std::string(),
                         [](const std::string& all, const std::string& line) { return all + line + "\n"; }) +
         memory_lines(model, *optimizer, config.section("train"), step) +
         exchange_lines(config, model, device, site, run) + note_lines(run.notes) +
         note_lines({rates_text(*optimizer, layout), resumed ? "" : weights_note(config)}) +
         note_lines(model.read.warnings) + note_lines(model.notes);
}

}  // namespace lockstep::trainer
