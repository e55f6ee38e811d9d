#include "trainer/run/observers/diagnosis_observer.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <utility>

#include "core/device/backends.h"
#include "core/system/host_clock.h"
#include "core/system/launcher.h"
#include "job/bottleneck/monitor.h"
#include "trainer/report/progress.h"
#include "trainer/setup/balancing.h"
#include "trainer/setup/placement.h"

namespace lockstep::trainer {

namespace {

/// Between two exchanges, and two versions of status.json.
constexpr double kUpdateEvery_s = 3;
/// They allocate, compile and capture CUDA graphs.
constexpr int kWarmUpSteps = 2;

/// Empty for a caller's own workload, whose schema has neither `model` nor `data`.
std::string model_name(const Config& config) {
  return std::ranges::count(config.schema().kinds, "model", &KindSchema::kind) > 0 ? config.part_name("model")
                                                                                   : "";
}

int loader_workers(const Config& config) {
  const std::string model = model_name(config);
  if (model.empty()) return 1;
  return static_cast<int>(model == "torch" ? config.part("model").integer("workers")
                                           : config.section("data").integer("threads"));
}

JobFacts job_facts(const RunContext& run) {
  const SlotLayout& layout = run.replica.store().layout();
  const auto parameters = static_cast<double>(layout.stored_count());
  return {
      .route = model_name(run.config) == "torch" ? JobFacts::Route::torch_model : JobFacts::Route::builtin,
      .gpu = run.device.kind != DeviceKind::cpu,
      .parameters = parameters,
      .tensors = static_cast<double>(layout.slots().size()),
      .gradient_values = run.engine->compression().any() ? 0 : parameters,
      .balancing = balancing_advice(run.config, run.workload->traits(), run.engine->traits()),
      .slurm_cpus = read_slurm_job() ? reserved_cores() : 0,
      .intervals = {.total_steps = run.plan.steps,
                    .save_steps = run.config.section("checkpoint").integer("every_steps"),
                    .save_minutes = run.config.section("checkpoint").real("every_minutes"),
                    .evaluation_steps = run.evaluate_every,
                    .evaluates_by_epochs = run.config.section("eval").real("every_epochs") > 0}};
}

/// The delays of the section `debug` stand for computation, but are enqueued before the step.
bool simulates_computation(const Options& debug) {
  return debug.real("step_ms") > 0 || debug.real("sample_ms") > 0 || debug.integer("straggler_rank") != -1;
}

class DiagnosisObserver final : public StepObserver {
 public:
  DiagnosisObserver(RunContext& run, const Checkpointer& checkpointer)
      : run_(run), checkpointer_(checkpointer) {
    if (!writes_) return;
    const LiveStatus earlier = read_status(run.options.run_directory).value_or(LiveStatus());
    for (const auto& [step, loss] : earlier.loss_history)
      if (step <= run.progress.done) losses_.add(step, loss);
    if (earlier.checkpoint && earlier.checkpoint->step == run.progress.saved)
      status_.checkpoint = earlier.checkpoint;
    status_.total_steps = run.plan.steps;
    if (run.options.job_end != std::chrono::steady_clock::time_point::max())
      status_.deadline_s =
          unix_time_s() +
          std::chrono::duration<double>(run.options.job_end - std::chrono::steady_clock::now()).count();
    status_.step = run.progress.done;
    write();
  }

  void after_step(const StepResult& result, double seconds) override {
    status_.step = std::max(status_.step, result.step + 1);
    status_.loss = result.loss;
    losses_.add(result.step + 1, static_cast<double>(result.loss));
    wire_bytes_ += static_cast<double>(result.wire_bytes);
    if (!result.bytes_pending) ++written_steps_;
    if (synchronous_) record(result, seconds);
    if (writes_ && now_s() - written_s_ >= kUpdateEvery_s) write();
  }

  void finish(RunEnd& end) override {
    if (synchronous_) exchange();
    if (!writes_) return;
    end.diagnosis = synchronous_ ? monitor_.conclude(facts_) : RunDiagnosis();
    status_.step = end.steps;
    write(&end.diagnosis.verdict);
  }

 private:
  void record(const StepResult& result, double seconds) {
    const auto since = [](double total_s, double& before_s) {
      return total_s - std::exchange(before_s, total_s);
    };
    const double idle_s = std::max(
        0.0, seconds - result.exposed_comm_s - result.forward_s - result.backward_s - result.update_s);
    // The host loads the next step while this one runs, and delays it only if the device becomes idle.
    const double loading_s = since(run_.loader->waited_s(), loaded_s_);
    const double data_s = std::min(idle_s, unused_loading_s_ + loading_s);
    unused_loading_s_ = std::min(loading_s, unused_loading_s_ + loading_s - data_s);
    const std::pair<Activity, double> times[] = {
        {Activity::data, data_s},
        {Activity::forward, result.forward_s},
        {Activity::backward, result.backward_s},
        {Activity::optimizer, result.update_s},
        {simulates_ ? Activity::forward : Activity::other, idle_s - data_s},
        {Activity::evaluation, since(run_.evaluated_s(), evaluated_s_)},
        {Activity::checkpoint, since(checkpointer_.blocked_s(), saved_s_)},
        {Activity::wait, result.exposed_comm_s}};
    if (++steps_ <= kWarmUpSteps || !result.sent) return;
    for (const auto& [activity, time_s] : times) period_.seconds[activity] += static_cast<float>(time_s);
    ++period_.steps;
    if (!result.agreed) return;
    monitor_.add(std::exchange(period_, {.steps = 0}));
    if (steps_ >= next_exchange_ && result.step + 1 < run_.plan.steps) exchange();
  }

  /// The ranks' clocks differ, so they find the step of the next exchange from the totals that all have.
  void exchange() {
    const auto threads = facts_.gpu ? 1 : device_settings(run_.config, run_.device).integer("threads");
    const std::string code = run_.workload->observed_code();
    const Totals interval =
        monitor_.exchange({.threads = static_cast<int>(threads), .workers = loader_workers(run_.config)},
                          gpu_, code.empty() ? std::nullopt : std::optional(read_observed_code(code)));
    next_exchange_ =
        steps_ +
        (interval.seconds > 0 ? std::llround(kUpdateEvery_s * interval.steps / interval.seconds) : 1);
  }

  [[nodiscard]] double mean_batch() const {
    const Progress& progress = run_.progress;
    const std::int64_t steps = std::max<std::int64_t>(progress.done - progress.first, 1);
    return static_cast<double>(progress.global_batch) +
           static_cast<double>(progress.more_samples - first_more_samples_) / static_cast<double>(steps);
  }

  /// `conclusion` replaces the verdict on the recent steps.
  void write(const Verdict* conclusion = nullptr) {
    written_s_ = now_s();
    status_.updated_s = unix_time_s();
    status_.loss_history = losses_.points();
    if (written_steps_ > 0)
      status_.wire_bytes_per_step = std::exchange(wire_bytes_, 0) / std::exchange(written_steps_, 0);
    if (const std::int64_t saved = run_.progress.saved;
        saved > (status_.checkpoint ? status_.checkpoint->step : 0))
      status_.checkpoint = {saved, checkpoint_name(saved),
                            saved > run_.progress.first ? status_.updated_s : kNotRecorded};
    if (synchronous_) {
      monitor_.describe(status_, facts_);
      status_.samples_per_s = 1e3 * mean_batch() / status_.step_ms;
    } else {
      status_.verdict.text = "asynchronous groups share no steps that could be compared";
    }
    if (conclusion != nullptr && synchronous_) status_.verdict = *conclusion;
    if (const std::string line = conclusion != nullptr ? "" : monitor_.announce(status_.verdict);
        !line.empty())
      run_.note("verdict: " + line);
    write_status(run_.options.run_directory, status_);  // a full disk must not end the training
  }

  RunContext& run_;
  const Checkpointer& checkpointer_;
  const bool writes_ = run_.control.rank() == 0 && !run_.options.run_directory.empty();
  const bool synchronous_ = run_.engine->asynchronous() == nullptr;
  const bool simulates_ = simulates_computation(run_.config.section("debug"));
  const JobFacts facts_ = job_facts(run_);
  const std::int64_t first_more_samples_ = run_.progress.more_samples;
  const std::string gpu_ = facts_.gpu ? backend_of(run_.device).identity(run_.device) : "";
  Monitor monitor_{run_.control, run_.world.host()};

  StepTimes period_{.steps = 0};  ///< the steps since the ranks last synchronised
  std::int64_t steps_ = 0, next_exchange_ = kWarmUpSteps + static_cast<std::int64_t>(kFewestDiagnosedSteps);
  double loaded_s_ = 0, evaluated_s_ = 0, saved_s_ = 0;  ///< the totals at the last step
  double unused_loading_s_ = 0;

  LiveStatus status_;
  LossHistory losses_;
  double written_s_ = 0, written_steps_ = 0, wire_bytes_ = 0;  ///< the last two since the first
};

}  // namespace

std::unique_ptr<StepObserver> make_diagnosis_observer(RunContext& run, const Checkpointer& checkpointer) {
  return std::make_unique<DiagnosisObserver>(run, checkpointer);
}

}  // namespace lockstep::trainer
