// To add a per-step statistic, derive from StepObserver as NoiseScaleObserver does, and list the class in
// make_step_observers() below. RunLog::statistic() stores its values in metrics.jsonl and TensorBoard.
#include "trainer/run/observers/step_observers.h"

#include <algorithm>
#include <string>

#include "core/device/backends.h"
#include "core/random.h"
#include "core/system/host_clock.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "trainer/report/exchange_cost.h"
#include "trainer/report/noise_scale.h"
#include "trainer/run/observers/diagnosis_observer.h"
#include "trainer/run/observers/trace_window.h"
#include "trainer/step/straggler.h"

namespace lockstep::trainer {

namespace {

/// Estimates the gradient noise scale (run.noise_scale).
class NoiseScaleObserver final : public StepObserver {
 public:
  explicit NoiseScaleObserver(RunContext& run) : run_(run), meter_(run.plan.microbatch, run.plan.global) {}

  void after_step(const StepResult& result, double /*seconds*/) override {
    if (result.overflowed || !result.sent) return;  // these have no valid mean gradient
    meter_.note(result.own_square, static_cast<double>(result.gradient_norm));
    report(false);
  }
  void finish(RunEnd& end) override {
    report(true);
    if (!latest_) return;
    end.noise_scale = latest_->samples();
    run_.note(noise_text(*latest_, run_.plan.global));
  }

 private:
  void report(bool last) {
    const auto scale = meter_.estimate(run_.control, last);
    if (!scale) return;
    latest_ = scale;
    run_.log->statistic(run_.progress.done, "noise_scale",
                        {{"noise_scale", scale->samples()},
                         {"gradient_square", scale->gradient_square},
                         {"gradient_variance", scale->variance}});
  }

  RunContext& run_;
  NoiseMeter meter_;
  std::optional<NoiseScale> latest_;
};

/// Suggests a period for a rule with local steps, from the cost of its first exchanges.
class ExchangeCostObserver final : public StepObserver {
 public:
  explicit ExchangeCostObserver(RunContext& run) : run_(run), meter_(run.engine->exchange_interval()) {}

  void after_step(const StepResult& result, double seconds) override {
    run_.note(meter_.note({result.agreed, seconds, result.exposed_comm_s}, run_.control));
  }

 private:
  RunContext& run_;
  ExchangeMeter meter_;
};

/// Adds the delays of the section `debug`, for experiments with slow ranks.
class SimulatedDelay final : public StepObserver {
 public:
  explicit SimulatedDelay(RunContext& run)
      : compute_(*run.compute),
        straggler_(
            run.config.section("debug"), run.world.rank(), run.world.size(),
            static_cast<double>(run.plan.global) / (run.world.size() - run.engine->traits().server_ranks)) {}

  void before_step(std::int64_t step, double load) override { straggler_.delay(step, compute_, load); }
  void after_step(const StepResult& result, double seconds) override {
    straggler_.took(result.step, seconds, result.exposed_comm_s);
  }

 private:
  Stream& compute_;
  Straggler straggler_;
};

/// Totals the energy that all devices use, if each has an energy counter.
class EnergyObserver final : public StepObserver {
 public:
  explicit EnergyObserver(RunContext& run) : control_(run.control), device_(run.replica.device()) {
    // Of the ranks that share a device, only the first reads its counter.
    const auto own =
        static_cast<std::int64_t>(name_hash(this_host() + " " + backend_of(device_).identity(device_)));
    const std::vector<std::int64_t> devices = control_.gather(own);
    reads_ = std::ranges::find(devices, own) - devices.begin() == control_.rank();
    if (reads_) first_j_ = read();
  }

  void after_step(const StepResult& /*result*/, double /*seconds*/) override {
    constexpr double kReadEvery_s = 20;  // a counter can wrap around within minutes
    if (first_j_ >= 0 && now_s() - read_at_s_ >= kReadEvery_s) read();
  }
  void finish(RunEnd& end) override {
    const double last_j = first_j_ >= 0 ? read() : -1;
    const double total_j = control_.sum(last_j >= 0 ? last_j - first_j_ : 0);
    if (!control_.any(reads_ && last_j < 0)) end.energy_j = total_j;
  }

 private:
  /// Negative if the device has no counter.
  double read() {
    read_at_s_ = now_s();
    return backend_of(device_).energy_j(device_);
  }

  comm::Control& control_;
  Device device_;
  bool reads_ = false;
  double first_j_ = -1, read_at_s_ = 0;
};

/// Sends what the remote ranks have recorded for `lockstep scale` to rank 0 (analysis/scaling/machine.cpp).
class StudyFiles final : public StepObserver {
 public:
  explicit StudyFiles(RunContext& run) : run_(run) {}

  void finish(RunEnd& /*end*/) override {
    const char* const placement = environment_variable("LOCKSTEP_PLACEMENT");
    if (placement == nullptr) return;
    for (const std::string name : {"/ranks/", "/traffic-"}) {
      const auto file = [&](int rank) { return run_.options.run_directory + name + std::to_string(rank); };
      const std::string own = name == "/ranks/" ? placement : file(run_.control.rank());
      run_.note(collect_files(run_.disks, own, file, run_.control));
    }
  }

 private:
  RunContext& run_;
};

}  // namespace

StepObservers make_step_observers(RunContext& run, const Checkpointer& checkpointer) {
  StepObservers observers;
  observers.push_back(make_trace_window(run));  // first, so that a trace includes the simulated delay
  observers.push_back(std::make_unique<SimulatedDelay>(run));
  observers.push_back(std::make_unique<EnergyObserver>(run));
  observers.push_back(make_diagnosis_observer(run, checkpointer));
  observers.push_back(std::make_unique<StudyFiles>(run));
  // The following ones communicate between steps, which asynchronous ranks cannot do.
  if (run.engine->asynchronous() != nullptr) return observers;
  observers.push_back(std::make_unique<ExchangeCostObserver>(run));
  if (run.config.section("run").boolean("noise_scale"))
    observers.push_back(std::make_unique<NoiseScaleObserver>(run));
  return observers;
}

}  // namespace lockstep::trainer
