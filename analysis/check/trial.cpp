#include "analysis/check/trial.h"

#include <algorithm>
#include <atomic>
#include <utility>

#include "core/hash.h"
#include "core/system/output.h"
#include "trainer/recipe/recipe.h"
#include "trainer/run/run_context.h"
#include "trainer/setup/input_paths.h"
#include "trainer/setup/parts.h"

namespace lockstep::check {

// Static because argument-dependent lookup does not search anonymous namespaces.
static void list_fields(trainer::JsonFields& field, Trial& self) {
  LOCKSTEP_FIELDS(recipe, evaluation, warnings, deterministic, steps, planned_steps, epoch_steps);
  LOCKSTEP_FIELDS(hashes, microbatches, values, partial_samples, whole, partial);
}

namespace {

constexpr const char* kTrialFile = "/trial.json";

/// Writes what the run logs to a Trial record, and decides when the trial stops.
class TrialLog final : public trainer::RunLog {
 public:
  TrialLog(std::string directory, std::int64_t last) : directory_(std::move(directory)), last_(last) {}

  void start(const trainer::RunFacts& facts) override {
    trial.recipe = facts.recipe;
    trial.evaluation = facts.evaluation;
    trial.planned_steps = facts.steps;
    trial.epoch_steps = facts.steps_per_epoch;
    save();
  }
  /// Requests the stop. No step is in flight before a scheduled checkpoint, so all trials stop in the same
  /// step.
  void step(const trainer::StepRecord& record) override {
    if (record.result.step + 1 >= std::min(last_, trial.planned_steps)) stops = true;
  }
  void evaluation(std::int64_t /*step*/, const trainer::Evaluation& /*result*/, bool /*best*/) override {}
  void checkpoint(std::int64_t /*step*/, const std::string& /*path*/, double /*seconds*/) override {}
  void note(std::string_view sentence) override {
    constexpr std::string_view kPrefix = "warning: ";
    if (!sentence.starts_with(kPrefix)) return;
    trial.warnings.emplace_back(sentence.substr(kPrefix.size()));
    save();
  }
  void finish(const trainer::RunEnd& end) override {
    trial.steps = end.steps;
    trial.hashes = hash_text(end.parameter_hash) + " " + hash_text(end.state_hash);
    save();
  }
  void save() const {
    if (const auto failure = replace_file(directory_ + kTrialFile, trainer::JsonFields::text(trial)))
      throw Error(Fault::checkpoint, "cannot write to '" + directory_ + "': " + failure.message(),
                  "set TMPDIR to a directory with free space");
  }

  Trial trial;
  std::atomic<bool> stops{false};

 private:
  std::string directory_;
  std::int64_t last_;  ///< the number of steps after which the trial asks to stop
};

/// Evaluates like RunContext::evaluate(), but only `samples` samples. Returns the results.
trainer::NamedValues evaluate_samples(trainer::RunContext& run, std::int64_t samples) {
  const auto& ema = run.engine->ema();
  trainer::EvaluationOptions options = trainer::evaluation_options(run.config, run.plan.microbatch);
  options.microbatches = 1;
  options.counted = samples;
  options.model_metrics = [&run] { return run.workload->make_metrics(); };
  options.state = ema.state();
  run.workload->set_step(run.progress.done);
  const FlatSpan weights = ema.values().count > 0 ? ema.values() : run.replica.store().values();
  return trainer::evaluate(run.replica, weights, run.workload->evaluation_data(), options, run.control,
                           *run.compute)
      .values;
}

/// Evaluates the model, and records the results or the error in `trial`. Full microbatches come first, so
/// that a failure of the last, partial microbatch is known to be due to its size.
void evaluate_trial(trainer::RunContext& run, const Config& real, Trial& trial) {
  constexpr std::int64_t kMicrobatches = 8;  // enough for a metric such as AUROC to see every class
  const std::int64_t size = run.plan.microbatch;
  const std::int64_t samples = trainer::evaluated_samples(run.workload->evaluation_data().spec().samples,
                                                          trainer::evaluation_options(real, size));
  trial.microbatches = std::clamp<std::int64_t>(samples / size, 1, kMicrobatches);
  trial.partial_samples = samples % size;
  const std::int64_t first = std::min(samples, trial.microbatches * size);
  trainer::RunOutcome* failure = samples < size ? &trial.partial : &trial.whole;
  try {
    trial.values = evaluate_samples(run, first);
    failure = &trial.partial;
    if (samples > size && trial.partial_samples > 0) evaluate_samples(run, first + trial.partial_samples);
  } catch (const std::exception&) {
    *failure = trainer::failed_outcome(comm::current_error());
  }
}

}  // namespace

Config trial_config(const Config& config, int ranks) {
  constexpr std::int64_t kLongestInterval = 8;  // a rule with local steps stops only when it synchronises
  const trainer::BatchSize batch = trainer::require_plan(config, {.ranks = ranks}).batch;
  const Config trial = config.with({"batch.per_rank=0", "batch.global=" + std::to_string(batch.global),
                                    "batch.microbatch=" + std::to_string(batch.microbatch),
                                    "checkpoint.every_steps=" + std::to_string(kResumeStep),
                                    "checkpoint.keep=100", "checkpoint.best=false",
                                    "device.cuda.tune=false"});  // tuning may choose other kernels each time
  const trainer::RunPlan plan = trainer::plan_run(trial, {.ranks = 1});
  if (plan.conflicts.empty() && plan.sync.traits.delay > 0)  // a trial is shorter than the usual warm-up
    return trial.with({"sync." + plan.sync.name + ".warmup_steps=1"});
  if (plan.conflicts.empty() && !plan.sync.traits.asynchronous && plan.sync.interval() <= kLongestInterval)
    return trial;
  return trial.with({"sync.name=bulk", "train.gradients=f32"});  // bf16 gradients cannot be accumulated
}

void run_trial(const Config& config, int ranks, comm::World& world, const std::string& directory) {
  const Config trial = trial_config(config, ranks);
  const bool resumes = !trainer::steps_in(trainer::checkpoints_of(directory)).empty();
  trainer::RunContext run(trial, world, trainer::workload_of(trial), resumes ? directory : "");
  TrialLog log(trainer::make_run_directory(directory, "", resumes, trainer::stored_config_text(trial)),
               2 * kResumeStep);
  log.trial.deterministic =
      run.device.kind != DeviceKind::cuda || trial.section("train").boolean("reproducible");
  const trainer::TrainingOptions options{.run_directory = directory,
                                         .resume = resumes,
                                         .asked_to_stop = [&log] { return log.stops ? "check" : ""; }};
  static_cast<void>(trainer::train(run, log, options));
  if (resumes || trial.section("eval").text("split") == "none") return;
  evaluate_trial(run, config, log.trial);
  for (const std::string& note : run.replica.module().take_notes()) log.note(note);
  log.save();
}

Trial read_trial(const std::string& directory) {
  Trial trial;
  trainer::JsonFields::read(trainer::read_json_file(directory + kTrialFile), trial);
  return trial;
}

}  // namespace lockstep::check
