#include "trainer/run/run_context.h"
#include "core/system/host_clock.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <set>
#include <utility>

#include "comm/compress/patterns/pattern.h"
#include "comm/compress/rules.h"
#include "job/files/run_file_names.h"
#include "job/report/run_files.h"
#include "trainer/optim/parameter_rates.h"
#include "trainer/run/diagnose.h"
#include "trainer/run/run_facts.h"
#include "trainer/run/state_kinds.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/effective_settings.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/setup/host_shards.h"
#include "trainer/setup/input_paths.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"
#include "trainer/setup/synchronisation.h"
#include "trainer/setup/tune.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer {

namespace {

std::unique_ptr<Workload> opened(std::unique_ptr<Workload> workload, const Config& config, comm::World& world,
                                 Device device, const RunPlan& plan) {
  workload->open(world, device);
  check_shards(config, plan, workload->training_data().spec());
  check_sources(workload->training_data(),
                evaluates(config) ? workload->evaluation_data() : workload->training_data());
  return workload;
}

// The next two run in the initialiser list, so they may read only members that precede their result.

/// Collective. Whether the microbatches of a step may differ in how many of their labels count.
bool counts_labels(RunContext& run) {
  const bool may_differ =
      run.workload->training_data().spec().may_mask || run.replica.spec().counts_in_forward;
  return run.plan.shard.per_step > 1 && run.control.any(may_differ);
}

/// Label counts are all-reduced ahead of their step, so the loader must read that far ahead.
std::int64_t label_lookahead(const RunContext& run) {
  if (!run.label_counts) return 0;
  const data::Shard& shard = run.plan.shard;
  const std::int64_t most = run.run_plan.balanced ? largest_share(shard.per_step, shard.ranks) : shard.count;
  return LabelCounts::lookahead(most, run.run_plan.sync.traits);
}

bool synchronises_norm(const RunContext& run) { return !run.workload->traits().synchronised_norm.empty(); }

EvaluationOptions evaluation_of(const RunContext& run) {
  EvaluationOptions options = evaluation_options(run.config, run.plan.microbatch);
  options.model_metrics = [&run] { return run.workload->make_metrics(); };
  return options;
}

StateKinds kinds_of(const RunContext& run) {
  return state_kinds(run.config, run.run_plan.sync, run.replica.store().frozen_layout(),
                     run.optimizer->opaque());
}

}  // namespace

RunContext::RunContext(const Config& run_config, comm::World& ranks, std::unique_ptr<Workload> unopened,
                       const std::string& resumed)
    : config(run_config),
      world(ranks),
      network(network_of(config, world)),
      device(device_of(config, world)),
      control(host_collectives(config, world)),
      disks(resumed.empty() ? Disks{} : find_disks(resumed, control)),
      saved(resumed.empty() ? SavedRun{} : find_saved_run(config, resumed, control, disks)),
      run_plan(require_plan(config, {world.size(), device.kind, on_one_node(*network), saved.point},
                            unopened->traits())),
      workload(opened(std::move(unopened), config, world, device, run_plan)),
      plan(plan_of(config, workload->training_data(), world.rank(), world.size(), run_plan.batch)),
      checkpoint_control(host_collectives(config, world)),
      replica(make_replica()),
      label_counts(counts_labels(*this) ? host_collectives(config, world) : nullptr),
      balancing(run_plan.balanced ? host_collectives(config, world) : nullptr),
      loader(open_training_loader(config, workload->training_data(), plan, device, label_lookahead(*this))),
      compute(compute_stream(config, replica.device())),
      rate(make_rate(config, plan.global, plan.steps)),
      evaluate_every(evaluation_interval(config, plan.steps_per_epoch)) {
  const ParameterStore& store = replica.store();
  require_none(model_conflicts(config, run_plan, store.all_parameters(), world.size()));
  if (evaluates(config)) {
    const data::SourceSpec& evaluated = workload->evaluation_data().spec();
    criterion_ = plan_criterion(config, plan_evaluation(replica, evaluated, evaluation_of(*this)));
    progress.criterion = criterion_.key + " of " + evaluated.name;
  }
  const std::int64_t own_batch = workload->training_data().spec().own_batch;
  progress.global_batch = own_batch > 0 ? own_batch : plan.global;
  require_same_storage(store.layout(), control);
  workload->initialise(replica.store(), control);
  if (resumed.empty()) load_weights();
  optimizer = workload->make_optimizer(store.layout());
  if (!optimizer)
    optimizer = make_optimizer(config, store.all_parameters(), store.layout(), replica.device());
  if (optimizer->opaque() && on_plateau_ && config.part("rate_shape").real("min_lr") > 0)
    throw Error(Fault::config, "rate_shape.plateau.min_lr does not work with the model's own optimizer",
                "remove it, or return a ReduceLROnPlateau together with the optimizer");
  // Two communicators then run at once, on different streams, which NCCL allows only with this. It needs
  // the same launch order on all ranks, which holds because one thread enqueues the whole step.
  if (synchronises_norm(*this) && device.kind == DeviceKind::cuda)
    ::setenv("NCCL_LAUNCH_ORDER_IMPLICIT", "1", 0);
  // Autotuning keeps its results in the run directory, so it has to wait for start().
  if (!chooses_schedule(config)) connect_ranks(run_plan.all_reduce);
}

Replica RunContext::make_replica() {
  models::ModuleOptions module = module_options(config, device, plan.microbatch, true);
  module.backend_options.ranks = world.size();
  module.backend_options.sum = [this](FlatSpan data, Stream& stream) {
    if (!norm_statistics && gradients) norm_statistics = gradients->duplicate();
    if (!norm_statistics)
      throw Error(Fault::config, "the module all-reduces without having declared it",
                  "set WorkloadTraits::synchronised_norm");
    norm_statistics->sum(data, stream);
  };
  workload->set_plan(plan, saved.point);
  return {workload->make_module(module), module};
}

void RunContext::load_weights() {
  weight_notes_.emplace();
  if (!replica.spec().loads_weights)
    weight_notes_ = load_initial_weights(config, replica.module().weight_conventions(), replica.store());
  const std::string weights = config.section("init").text("weights");
  if (weights.empty()) return;
  for (const std::string& text : workload->check_weights(weights)) weight_notes_->push_back(text);
}

void RunContext::connect_ranks(std::shared_ptr<const comm::Schedule> schedule) {
  peers_write_gradients_ = schedule->name().starts_with("peer");
  nominal_bytes_ = schedule->library() && world.size() > 1;
  gradients = connect(config, *network, device, std::move(schedule));
  if (run_plan.placement) {
    has_moved_ = *run_plan.placement != gradients->topology();
    gradients->plan_for_placement(*run_plan.placement);
  }
  if (synchronises_norm(*this)) norm_statistics = gradients->duplicate();
  // Gradients in the transport's own memory, such as a shared window, are all-reduced without a copy.
  ParameterStore& store = replica.store();
  if (Memory shared = gradients->shared_memory(store.gradients().bytes()); shared.data() != nullptr)
    store.move_gradients(std::move(shared));
}

TuneRun RunContext::tune_run(const StepOptions& step) {
  const bool graphs =
      step.record != StepOptions::Record::never && can_record(device) && replica.spec().capturable;
  const auto ranks_per_node = static_cast<int>(control.maximum(network->local_size()));
  return {config,  *network, control,  *log,   options.run_directory, options.resume,
          replica, *loader,  *compute, graphs, ranks_per_node,        saved_ranks_};
}

void RunContext::autotune_and_connect(const StateReader& state, StepOptions& step) {
  // Autotuning times a backward pass, in which synchronised batch norm already communicates.
  if (synchronises_norm(*this))
    norm_statistics = connect(config, *network, device, comm::low_latency_schedule());
  const TuneRun run = tune_run(step);
  const comm::Choice choice = choose_schedule(run, state, step.exchange.first_bucket_bytes);
  step.exchange.bucket_bytes = choice.bucket_bytes;
  autotuned_ = choice_text(choice, run);
  connect_ranks(comm::schedule_called(choice.schedule));
}

/// A resumed run takes from `state` what was chosen by timing, so that it repeats the original bit for bit.
void RunContext::make_engine(const StateReader& state, std::int64_t first_step) {
  const SlotLayout& layout = replica.store().layout();
  StepOptions step = step_options(config, plan, device, saved.point.has_value());
  for (const std::string& text : adapt_to_shards(workload->training_data().spec(), plan, control, step))
    note(text);
  step.mask.host = label_counts.get();
  step.ema.first_step = first_step;
  step.sync.world = network.get();
  step.exchange.compression.algorithm = run_plan.compressed_by;
  if (optimizer->opaque())
    step.exchange.compression.momentum = step.sync.optimizer_momentum = optimizer->momentum();
  if (chooses_schedule(config)) autotune_and_connect(state, step);
  fit_buckets(step, layout);
  compressor_ = known_compressor(state, step.exchange.compression.name);
  if (compressor_.compressor.empty())
    compressor_ = choose_compressor(tune_run(step), step, *gradients, optimizer->opaque());
  note(compressor_.why);
  adopt(compressor_.compressor, state, step.exchange.compression);
  step.exchange.compression.tally = std::make_shared<comm::CompressionTally>();
  const std::int64_t updates = first_step - ModelUpdate::idle_steps(state);
  const int fresh = first_step > 0 ? optimizer->restore_step_counts(state.scope("optimizer"), updates) : 0;
  if (fresh > 0) {
    note("the optimizer state of " + std::to_string(fresh) + " parameter tensor(s) starts at zero");
    step.exchange.compression.exact_from = first_step;
  }
  engine = std::make_unique<StepEngine>(replica, *optimizer, *gradients, step, *compute);

  for (const std::string& text : compression_notes(config, engine->compression(), layout)) note(text);
  if (world.size() > 1) note(period_text(step.sync, plan.steps));
  if (world.size() == 1 && engine->compression().any())
    note(
        "compression: a single rank sends nothing, but gradients are still compressed as in a multi-rank "
        "run; set compress.name=none for the uncompressed baseline");
  note(rates_text(*optimizer, replica.store().all_parameters()));
  if (step.shard)
    note(coarsest_shards(layout, step, world.size()).text(optimizer->state_bytes_per_parameter()));
}

void RunContext::restore() {
  if (saved.failure) std::rethrow_exception(saved.failure);
  for (const std::string& text : saved.notes) note(text);
  if (options.resume && !saved.checkpoint) note("no checkpoint to resume from: starting at step 0");
  for (const std::string& text : run_plan.notes) note(text);
  if (!saved.checkpoint) {
    if (!weight_notes_) load_weights();
    const StateMap nothing;
    make_engine(StateReader(nothing), 0);
    check_replicas_agree(replica.store(), 0, control);
    for (const std::string& text : *weight_notes_) note(text);
    return;
  }

  Checkpoint found = *std::exchange(saved.checkpoint, std::nullopt);  // as large as the model: free it soon
  for (const std::string& text : workload->check_resume(options.run_directory, control)) note(text);
  note(samples_text(found, workload->training_data().spec().samples));
  const UsedAhead ahead = used_ahead(found);
  for (const std::string& text : drop_other_kinds(found, kinds_of(*this))) note(text);
  add_missing_prediction(found.shared, run_plan.sync);
  const std::int64_t first = first_unused_step(found, ahead, run_plan.sync.traits, plan.steps);
  if (first > found.step) ModelUpdate::add_idle_steps(found.shared, first - found.step);
  if (!replica.store().frozen_layout().slots().empty())
    note(migrate_frozen_rule(found, run_plan.sync.traits, control));
  saved_ranks_ = found.ranks;
  if (workload->training_data().spec().portion.ranks > 0 && found.ranks != world.size())
    note("other ranks divide the samples in another way, so the current epoch may repeat or skip some");
  const StateReader shared(found.shared);
  make_engine(shared, first);
  note(read_optimizer_state(found, *optimizer, control));
  engine->load(shared);
  check_replicas_agree(replica.store(), found.step, control);
  const std::string residuals = load_residuals(found, engine->compression(), control);
  const std::string replicas = load_replicas(found, *engine, world.size());
  if (shared.has(kLostKey)) {
    note(shared.text(kLostKey));
  } else {
    note(residuals);
    note(replicas);
  }
  progress.load(shared.scope("progress"), found.step);
  progress.first = progress.next = progress.done = first;
  if (first > found.step) note(ahead_text(ahead, found.step, first));
  const bool on_interval = evaluate_every > 0 && progress.evaluated % evaluate_every == 0;
  if (on_interval && !progress.latest.empty()) workload->evaluated(progress.evaluated, progress.latest);
  if (!optimizer->opaque() && !on_plateau_)
    note(longer_text(config, options.run_directory, plan, progress.done));
}

void RunContext::log_start() {
  RunFacts facts = facts_of(config, *network, plan, workload->training_data().spec(), device);
  facts.schedule = run_plan.algorithm;
  facts.model = replica.spec().name;
  facts.parameters = replica.spec().parameter_count();
  facts.first_step = progress.first;
  facts.more_samples = progress.more_samples;
  facts.buckets = static_cast<std::int64_t>(engine->buckets().size());
  facts.nominal_bytes = nominal_bytes_;
  facts.compressor = compression_text(config, compressor_.compressor);
  std::set<std::string> patterns;
  comm::CompressionOptions compression = engine->compression().options();
  if (run_plan.unstaged) compression.algorithm = nullptr;  // it does not name the algorithm of all-reduces
  for (const std::string& name : comm::SlotRules(compression).names())
    patterns.insert(
        comm::pattern_name(name, compression, run_plan.unstaged ? world.size() : gradients->topology()));
  if (world.size() > 1) facts.compression_pattern = fmt::format("{}", fmt::join(patterns, " and "));
  facts.startup_s = std::chrono::duration<double>(std::chrono::steady_clock::now() - options.began).count();
  describe_recipe(config, workload->recipe(), criterion_.text, facts);
  const data::ReadSummary read = world.rank() == 0 ? workload->read_summary() : data::ReadSummary{};
  facts.data_lines = read.lines;
  log->start(facts);
  for (const std::string& warning : read.warnings) note("warning: " + warning);
  if (has_moved_)
    note(
        "the ranks are spread over the nodes differently than before; the run keeps its order of summation, "
        "which can be slower, until you change allreduce.name or the number of ranks");
  note(criterion_.note);
  note(rate.note());
  note(engine->ema().warning(plan.steps));
  for (const std::string& text : workload->start(options.run_directory, keeps_records_ ? 0 : world.rank()))
    note(text);
  note(loader->tail_note());
  if (!engine->why_not_recorded().empty())
    note("running in eager mode, without a CUDA graph: " + engine->why_not_recorded());
}

void RunContext::start(RunLog& run_log, const TrainingOptions& run_options) {
  log = &run_log;
  options = run_options;
  if (!options.run_directory.empty()) prepare_disks();
  restore();
  const std::string warmup = warmup_text(run_plan.sync, plan.steps);
  note(warmup.empty() ? engine->sync_text() : warmup);
  loader->seek(progress.next);
  log_start();
  StateWriter writer(constants);
  save_kinds(writer, kinds_of(*this));
  save_batching(writer, config, plan, workload->training_data().spec().samples);
  save_start(writer, compressor_.compressor, engine->compression());
  save_choice(writer, autotuned_);
  if (run_plan.unstaged) return;
  const comm::Topology placement = gradients->topology();
  std::vector<std::int64_t> nodes;
  nodes.reserve(static_cast<std::size_t>(placement.ranks()));
  for (int rank = 0; rank < placement.ranks(); ++rank) nodes.push_back(placement.node_of(rank));
  writer.integers(kPlacementKey, nodes);
}

void RunContext::note_unused_settings() const {
  for (const UnusedSetting& each : unused_in_training(config))
    if (!each.is_default) note(each.note());
}

std::optional<double> RunContext::compressed_share() {
  const comm::CompressionOptions& compression = engine->compression().options();
  if (!compression.any()) return std::nullopt;
  std::array bytes{static_cast<double>(compression.tally->sent_bytes),
                   static_cast<double>(compression.tally->exact_bytes)};
  control.sum(bytes);
  return bytes[1] > 0 ? std::optional(bytes[0] / bytes[1]) : std::nullopt;
}

float RunContext::begin_step(std::int64_t step) {
  workload->set_step(step);
  return optimizer->learning_rate(step, scheduled_rate(step));
}

float RunContext::scheduled_rate(std::int64_t step) const {
  const float planned = rate.at(std::min(step, plan.steps - 1));
  return on_plateau_ ? static_cast<float>(static_cast<double>(planned) * progress.plateau.scale) : planned;
}

bool RunContext::record_evaluation(const Evaluation& result) {
  const double value = result.values.front().second;
  progress.latest = result.values;
  // A repeated evaluation, or one that only ends the run, must not change the schedule of a resumed run.
  const bool regular = progress.evaluated != progress.done && progress.due(evaluate_every);
  if (regular) workload->evaluated(progress.done, result.values);
  if (on_plateau_ && regular && progress.done >= rate.warmup_steps())
    progress.plateau = plateau_after(progress.plateau, value, result.larger_is_better,
                                     config.part("rate_shape"), rate.peak());
  return progress.note_evaluation(value, result.larger_is_better);
}

Evaluation RunContext::evaluate(const std::function<bool()>& interrupted) {
  const double began_s = now_s();
  const MovingAverage& ema = engine->ema();
  workload->set_step(progress.done);
  EvaluationOptions how = evaluation_of(*this);
  how.examples = [this](std::int64_t microbatches) { return workload->observe_examples(microbatches); };
  how.give_up = [&] { return interrupted() || (options.failure.peer_lost && options.failure.peer_lost()); };
  how.state = ema.state();
  const FlatSpan values = ema.values().count > 0 ? ema.values() : replica.store().values();
  Evaluation result = trainer::evaluate(replica, values, workload->evaluation_data(), how, control, *compute);
  replica.refresh_working(replica.store().values(), *compute);
  if (!result.values.empty()) control.run_on_all([&] { apply_criterion(config, result); });
  evaluated_s_ += now_s() - began_s;
  return result;
}

bool RunContext::survivors_save() const {
  return config.section("checkpoint").boolean("exact_resume") ? engine->saves_exactly()
                                                              : engine->saves_alone();
}

void RunContext::check_peers() {
  if (engine->keeps_one_model() || peers_write_gradients_ || !options.failure.peer_lost) return;
  if (options.failure.peer_lost()) control.barrier();  // fails with the report that names the rank
}

double RunContext::take_data_wait_s() {
  const double total_s = loader->waited_s();
  return total_s - std::exchange(data_waited_s_, total_s);
}

BalanceOptions RunContext::balance_options() const {
  return {balancing.get(),        plan.shard,    engine->traits(),
          engine->agrees_every(), progress.next, progress.split};
}

}  // namespace lockstep::trainer
