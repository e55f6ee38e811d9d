// The loop of a training run: steps, what is due between them (evaluation, checkpoints), and its end, be it
// the last step, a request to stop, or an error.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "data/loader/loader.h"
#include "trainer/optim/rate_schedule.h"
#include "trainer/report/exchange_cost.h"
#include "trainer/report/noise_scale.h"
#include "trainer/report/progress.h"
#include "trainer/report/stragglers.h"
#include "trainer/run/checkpointer.h"
#include "trainer/run/early_stopping.h"
#include "trainer/run/emergency_checkpoint.h"
#include "trainer/run/energy_use.h"
#include "trainer/run/no_sync_steps.h"
#include "trainer/run/step_engine.h"
#include "trainer/run/straggler.h"
#include "trainer/run/time_limit.h"
#include "trainer/run/trace_window.h"
#include "trainer/run/training.h"
#include "trainer/setup/batch_plan.h"
#include "trainer/step/clock.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

class TrainingLoop {
 public:
  /// The parts of a run, lent; the loader stands at the first step.
  struct Parts {
    const Config& config;
    const TrainingOptions& options;
    RunLog& log;
    const BatchPlan& plan;
    data::Loader& loader;
    const data::Dataset& eval_set;
    std::shared_ptr<const StoredImages> eval_images;  ///< its, where the device keeps them
    comm::Control& control;
    comm::Control& saving;  ///< for threads that write checkpoints
    Replica& replica;
    StepEngine& engine;
    Stream& compute;
    const RateSchedule& rate;
    const StateMap& constants;  ///< what every checkpoint of this run states
  };
  TrainingLoop(const Parts& run, const Progress& from);

  /// Collective, once. Trains to the end. After an error that left the weights whole they are saved; the
  /// error goes on, and its hint says what is kept.
  [[nodiscard]] Outcome run();

 private:
  [[nodiscard]] std::string stop_reason() const;
  [[nodiscard]] Outcome work();
  void heed_stop();
  void stop();
  void plan_end();
  void look_around();
  [[nodiscard]] std::int64_t next_boundary() const;
  void advance(std::int64_t boundary);
  void finish_step();
  void handle_nonfinite(std::int64_t step);
  void settle();
  void refit_average();
  void save_guard();
  void evaluate_now();
  void rescue(Fault fault) noexcept;
  void tell(const std::string& note);
  void tell_standing() const;
  void measure_noise(bool last);
  [[nodiscard]] Outcome close(const std::string& status);

  Parts run_;
  Progress at_;
  Saver saver_;
  std::optional<UrgentSaver> urgent_saver_;
  TraceWindow trace_;
  StepClock clock_;
  Latecomers latecomers_;
  ExchangeMeter exchanges_;
  std::optional<NoiseMeter> noise_;
  Straggler straggler_;
  UnsentSteps unsent_;
  Evaluation evaluation_;
  Ending ending_;
  EnergyUse energy_;
  std::shared_ptr<TimeLimit> limit_;  ///< steps ask it that an error leaves on their way
  double step_s_ = 0;                 ///< of the slowest step lately
  bool stop_ = false;                 ///< all ranks know that some rank was asked to stop
  std::string why_stopped_;
  std::optional<std::int64_t> bad_step_;  ///< since which this rank stands still: a number was not finite
  bool guard_due_ = false;                ///< all ranks know that rank 0 wants a checkpoint
  std::int64_t guarded_ = 0;              ///< the step of the last one: whoever wanted it before has it
  std::int64_t refitted_ = 0;             ///< the step at which the statistics of the EMA were last measured
  float last_loss_ = 0;
  double data_waited_ = 0;
};

}  // namespace lockstep::trainer
