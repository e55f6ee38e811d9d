#include "trainer/run/training.h"

#include <cstdlib>
#include <optional>
#include <utility>

#include "trainer/metric/target.h"
#include "trainer/optim/parameter_rates.h"
#include "trainer/report/progress.h"
#include "trainer/run/diagnose.h"
#include "trainer/run/resume.h"
#include "trainer/run/run_facts.h"
#include "trainer/run/state_kinds.h"
#include "trainer/run/training_loop.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"
#include "trainer/setup/run_plan.h"
#include "trainer/setup/synchronisation.h"
#include "trainer/setup/tune.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer {

namespace {

std::unique_ptr<Workload> opened(std::unique_ptr<Workload> workload, comm::World& world, Device device) {
  workload->open(world, device);
  check_sources(*workload);
  return workload;
}

class Training final : public PreparedRun {
 public:
  Training(const Config& config, comm::World& world, std::unique_ptr<Workload> workload, Device device,
           const std::string& resumed)
      : config_(config),
        world_(world),
        control_(host_collectives(config, world)),
        saved_(resumed.empty() ? SavedRun{} : find_saved_run(config, resumed, control_)),
        run_plan_(require_plan(config, {world.size(), device.kind, on_one_node(world), saved_.point},
                               workload->traits())),
        workload_(opened(std::move(workload), world, device)),
        data_(workload_->training_data()),
        plan_(plan_of(config, data_, world.rank(), world.size(), run_plan_.batch)),
        device_(device),
        saving_(host_collectives(config, world)),
        replica_(make_replica()),
        label_counts_(counts_labels() ? host_collectives(config, world) : nullptr),
        balancing_(run_plan_.balanced ? host_collectives(config, world) : nullptr),
        loader_(open_training_loader(
            config, data_, plan_, device_,
            label_counts_ ? LabelCounts::lookahead(most_microbatches(), run_plan_.sync.traits) : 0)),
        compute_(compute_stream(config, replica_.device())),
        rate_(make_rate(config, plan_.global, plan_.steps)) {
    const ParameterStore& store = replica_.store();
    require_none(model_conflicts(config, run_plan_, store.all_parameters(), world.size()));
    const data::SourceSpec& evaluated = workload_->evaluation_data().spec();
    const EvaluationPlan evaluation =
        plan_evaluation(replica_, evaluated, evaluation_options(config, plan_.microbatch));
    Target(config.section("train.until")).expect_from(evaluation.results);
    criterion_ = evaluation.criterion + " of " + evaluated.name;
    require_same_storage(replica_.store().layout(), control_);
    workload_->initialise(replica_.store(), control_);
    if (resumed.empty()) load_weights();
    optimizer_ = make_optimizer(config, store.all_parameters(), store.layout(), replica_.device());
    // Two communicators then run at once, on different streams, which NCCL allows only with this. It needs
    // the same launch order on all ranks, which holds because one thread enqueues the whole step.
    if (synchronises_norm() && device_.kind == DeviceKind::cuda)
      ::setenv("NCCL_LAUNCH_ORDER_IMPLICIT", "1", 0);
    if (!chooses_schedule(config)) join(run_plan_.all_reduce);
  }

  [[nodiscard]] const BatchPlan& plan() const noexcept override { return plan_; }
  Outcome run(RunLog& log, const TrainingOptions& options) override;

 private:
  /// Collective. Whether the microbatches of a step may differ in how many labels count.
  bool counts_labels() {
    const bool may_differ = data_.spec().may_mask || replica_.spec().counts_in_forward;
    return plan_.shard.per_step > 1 && control_.maximum(may_differ ? 1 : 0) > 0;
  }
  [[nodiscard]] bool synchronises_norm() const { return !workload_->traits().synchronised_norm.empty(); }
  [[nodiscard]] std::int64_t most_microbatches() const {
    return run_plan_.balanced ? largest_share(plan_.shard.per_step, plan_.shard.ranks) : plan_.shard.count;
  }
  [[nodiscard]] StateKinds kinds() const {
    return state_kinds(config_, run_plan_.sync, replica_.store().frozen_layout());
  }
  [[nodiscard]] StateMap constants() const;
  Replica make_replica() {
    models::ModuleOptions options = module_options(config_, device_, plan_.microbatch, true);
    options.backend_options.ranks = world_.size();
    options.backend_options.sum = [this](FlatSpan data, Stream& stream) {
      if (!batch_norm_sum_ && collectives_) batch_norm_sum_ = collectives_->duplicate();
      if (!batch_norm_sum_)
        throw Error(Fault::config, "the module all-reduces without having declared it",
                    "set WorkloadTraits::synchronised_norm");
      batch_norm_sum_->sum(data, stream);
    };
    return {workload_->make_module(options), options};
  }
  void tell(const std::string& note) {
    if (!note.empty()) log_->note(note);
  }
  void load_weights();
  [[nodiscard]] Progress resume();
  void join(std::shared_ptr<const comm::Schedule> schedule);
  void choose_then_join(const StateReader& saved, StepOptions& options);
  void make_engine(const StateReader& saved, std::int64_t step);
  void introduce(const Progress& from);

  const Config& config_;
  comm::World& world_;
  RunLog* log_ = nullptr;
  TrainingOptions options_;
  comm::Control control_;
  SavedRun saved_;
  RunPlan run_plan_;
  std::unique_ptr<Workload> workload_;
  const data::DataSource& data_;
  BatchPlan plan_;
  Device device_;
  comm::Control saving_;
  std::unique_ptr<comm::Collectives> collectives_;     ///< of gradients
  std::unique_ptr<comm::Collectives> batch_norm_sum_;  ///< a duplicate; null until a layer needs it
  Replica replica_;
  std::unique_ptr<comm::Collectives> label_counts_;  ///< null: all labels count
  std::unique_ptr<comm::Collectives> balancing_;     ///< null: no load balancing
  std::unique_ptr<data::Loader> loader_;
  std::unique_ptr<Stream> compute_;
  RateSchedule rate_;
  std::unique_ptr<Optimizer> optimizer_;
  std::unique_ptr<StepEngine> engine_;
  comm::CompressorChoice choice_;  ///< the compressor in use
  std::string schedule_choice_;    ///< of `allreduce.name: auto`
  std::string criterion_;          ///< what selects the best checkpoint
  int saved_ranks_ = 0;            ///< that wrote the checkpoint; 0: there is none
  /// The copies of an aborted peer all-reduce still run, and may overwrite gradients during an update.
  bool peers_write_gradients_ = false;
  bool nominal_bytes_ = false;  ///< see RunFacts
  /// What was made of init.weights; none while that waits for the search for a checkpoint.
  std::optional<std::vector<std::string>> weight_notes_;
};

/// Connects the ranks. The gradients move to the memory that the collectives lend, where they do.
void Training::join(std::shared_ptr<const comm::Schedule> schedule) {
  peers_write_gradients_ = schedule->name().starts_with("peer");
  nominal_bytes_ = schedule->library() && world_.size() > 1;
  collectives_ = connect(config_, world_, device_, std::move(schedule));
  if (synchronises_norm()) batch_norm_sum_ = collectives_->duplicate();
  ParameterStore& store = replica_.store();
  if (Memory lent = collectives_->shared_memory(store.gradients().bytes()); lent.data() != nullptr)
    store.move_gradients(std::move(lent));
}

/// Backward is timed before ranks are connected: only norms that sum over them need a connection for it.
void Training::choose_then_join(const StateReader& saved, StepOptions& options) {
  if (synchronises_norm())
    batch_norm_sum_ = connect(config_, world_, device_, comm::schedules().create("recursive_doubling", {}));
  const bool records =
      options.record != StepOptions::Record::never && can_record(device_) && replica_.spec().capturable;
  const auto ranks_per_node = static_cast<int>(control_.maximum(world_.local_size()));
  const TuneRun run{config_,  world_,   control_,  *log_,   options_.run_directory, options_.resume,
                    replica_, *loader_, *compute_, records, ranks_per_node,         saved_ranks_};
  const comm::Choice choice = choose_schedule(run, saved, options.exchange.first_bucket_bytes);
  options.exchange.bucket_bytes = choice.bucket_bytes;
  schedule_choice_ = choice_text(choice, run);
  join(comm::schedule_called(choice.schedule));
}

/// What was chosen by measurement stays chosen in a resumed run.
void Training::make_engine(const StateReader& saved, std::int64_t step) {
  StepOptions options = step_options(config_, plan_, device_, saved_.point.has_value());
  options.mask.host = label_counts_.get();
  options.ema.first_step = step;
  options.sync.world = &world_;
  if (chooses_schedule(config_)) choose_then_join(saved, options);
  fit_buckets(options, replica_.store().layout());
  choice_ = choose_compressor(saved, options.exchange, replica_.store().layout(), *collectives_, control_);
  tell(choice_.why);
  adopt(choice_.compressor, saved, options.exchange.compression);
  const std::int64_t updates = step - ModelUpdate::idle_steps(saved);
  if (const int fresh = step > 0 ? optimizer_->restore_step_counts(saved.scope("optimizer"), updates) : 0;
      fresh > 0) {
    log_->note("the optimizer state of " + std::to_string(fresh) + " parameter tensor(s) starts at zero");
    options.exchange.compression.exact_from = step;
  }
  engine_ = std::make_unique<StepEngine>(replica_, *optimizer_, *collectives_, options, *compute_);
  for (const std::string& note :
       compression_notes(config_, engine_->compression(), replica_.store().layout()))
    log_->note(note);
  const std::string undelayed = warmup_text(options.sync, plan_.steps);
  tell(undelayed.empty() ? engine_->sync_text() : undelayed);
  if (world_.size() > 1) tell(period_text(options.sync, plan_.steps));
  if (world_.size() == 1 && engine_->compression().any())
    log_->note(
        "compression: a single rank sends nothing, but gradients are still compressed as in a multi-rank "
        "run; set compress.name=none for the uncompressed baseline");
  tell(rates_text(*optimizer_, replica_.store().all_parameters()));
  if (options.shard)
    tell(coarsest_shards(replica_.store().layout(), options, world_.size())
             .text(optimizer_->state_bytes_per_parameter()));
}

void Training::load_weights() {
  weight_notes_.emplace();
  if (!replica_.spec().loads_weights)
    weight_notes_ = load_initial_weights(config_, replica_.module().weight_conventions(), replica_.store());
  const std::string weights = config_.section("init").text("weights");
  if (weights.empty()) return;
  for (const std::string& note : workload_->check_weights(weights)) weight_notes_->push_back(note);
}

/// Where the run goes on.
Progress Training::resume() {
  if (saved_.failure) std::rethrow_exception(saved_.failure);
  std::optional<Checkpoint> found = std::exchange(saved_.checkpoint, std::nullopt);
  for (const std::string& note : saved_.notes) tell(note);
  if (options_.resume && !found) tell("no checkpoint to resume from: starting at step 0");
  for (const std::string& note : run_plan_.notes) tell(note);
  if (found) {
    for (const std::string& note : workload_->check_resume(options_.run_directory, control_)) tell(note);
    tell(samples_text(*found, data_.spec().samples));
    for (const std::string& note : drop_other_kinds(*found, kinds())) tell(note);
    if (!replica_.store().frozen_layout().slots().empty())
      tell(migrate_frozen_rule(*found, run_plan_.sync.traits, control_));
    saved_ranks_ = found->ranks;
  }
  if (!found && !weight_notes_) load_weights();
  const StateMap nothing;
  const StateReader shared(found ? found->shared : nothing);
  make_engine(shared, found ? found->step : 0);
  Progress at;
  at.global_batch = plan_.global;
  at.judged_by = criterion_;
  if (found) tell(read_optimizer_state(*found, *optimizer_, control_));
  if (found) engine_->load(shared);
  check_replicas_agree(replica_.store(), found ? found->step : 0, control_);
  if (!found) {
    for (const std::string& note : *weight_notes_) tell(note);
    return at;
  }
  tell(load_residuals(*found, engine_->compression(), control_));
  tell(load_replicas(*found, *engine_, world_.size()));
  at.load(shared.scope("progress"), found->step);
  tell(longer_text(config_, options_.run_directory, plan_, at.done));
  return at;
}

/// Tells the log what the run is.
void Training::introduce(const Progress& from) {
  RunFacts facts = facts_of(config_, world_, plan_, data_.spec(), device_);
  facts.model = replica_.spec().name;
  facts.parameters = replica_.spec().parameter_count();
  facts.first_step = from.first;
  facts.more_samples = from.more_samples;
  facts.buckets = static_cast<std::int64_t>(engine_->buckets().size());
  facts.nominal_bytes = nominal_bytes_;
  facts.compressor = compression_text(config_, choice_.compressor);
  facts.startup_s = std::chrono::duration<double>(std::chrono::steady_clock::now() - options_.began).count();
  log_->start(facts);
  tell(rate_.note());
  tell(engine_->ema().warning(plan_.steps));
  for (const std::string& note : workload_->start(options_.run_directory, world_.rank())) tell(note);
  tell(loader_->tail_note());
  if (!engine_->why_not_recorded().empty())
    log_->note("running in eager mode, without a CUDA graph: " + engine_->why_not_recorded());
}

StateMap Training::constants() const {
  StateMap state;
  StateWriter shared(state);
  save_kinds(shared, kinds());
  save_batching(shared, config_, plan_, data_.spec().samples);
  save_start(shared, choice_.compressor, engine_->compression());
  save_choice(shared, schedule_choice_);
  return state;
}

Outcome Training::run(RunLog& log, const TrainingOptions& options) {
  log_ = &log;
  options_ = options;
  const Progress from = resume();
  loader_->seek(from.next);
  introduce(from);
  const StateMap stated = constants();
  return TrainingLoop({.config = config_,
                       .options = options_,
                       .log = log,
                       .plan = plan_,
                       .loader = *loader_,
                       .workload = *workload_,
                       .control = control_,
                       .saving = saving_,
                       .balancing = balancing_.get(),
                       .replica = replica_,
                       .engine = *engine_,
                       .compute = *compute_,
                       .rate = rate_,
                       .constants = stated,
                       .survivors_save = engine_->saves_alone() && !peers_write_gradients_},
                      from)
      .run();
}

}  // namespace

std::unique_ptr<PreparedRun> prepare_run(const Config& config, comm::World& world,
                                         std::unique_ptr<Workload> workload, const std::string& resumed) {
  return std::make_unique<Training>(config, world, std::move(workload), device_of(config, world), resumed);
}

Outcome train(const Config& config, comm::World& world, std::unique_ptr<Workload> workload, RunLog& log,
              const TrainingOptions& options) {
  return prepare_run(config, world, std::move(workload), options.resume ? options.run_directory : "")
      ->run(log, options);
}

}  // namespace lockstep::trainer
