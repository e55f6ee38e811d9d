// The training loop: runs steps, evaluations and checkpoints until the last step, a stop request or an error.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "data/source.h"
#include "trainer/files/rescue_token.h"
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
#include "trainer/sync/async/asynchronous_rule.h"

namespace lockstep::trainer {

class TrainingLoop {
 public:
  /// Non-owning references to the run's components. The loader is positioned at the first step.
  struct Parts {
    const Config& config;
    const TrainingOptions& options;
    RunLog& log;
    const BatchPlan& plan;
    data::Loader& loader;
    const Workload& workload;
    comm::Control& control;
    comm::Control& saving;         ///< for threads that write checkpoints
    comm::Collectives* balancing;  ///< null: no load balancing
    Replica& replica;
    StepEngine& engine;
    Stream& compute;
    const RateSchedule& rate;
    const StateMap& constants;  ///< stored in every checkpoint of this run
    bool survivors_save;        ///< a replica is a whole and valid checkpoint after a failed all-reduce
  };
  TrainingLoop(const Parts& run, const Progress& from);

  /// Collective; call once. Trains to the end. If an error leaves the weights intact, saves them. The error
  /// is rethrown with a hint that describes the newest checkpoint.
  [[nodiscard]] Outcome run();

 private:
  [[nodiscard]] std::string stop_reason() const;
  [[nodiscard]] Outcome work();
  void check_stop_request();
  void stop();
  void plan_end();
  void run_periodic_tasks();
  [[nodiscard]] std::int64_t next_boundary() const;
  void advance(std::int64_t boundary);
  void advance_asynchronously(std::int64_t boundary, const std::function<bool()>& asked);
  [[nodiscard]] StepResult local_step(std::int64_t step, const std::function<bool()>& asked);
  void log_steps(const std::vector<AsyncStep>& steps, const StepResult& costs);
  void count_skips(std::int64_t skips, std::int64_t step, std::int64_t microbatches);
  void deal_microbatches();
  void finish_step();
  void handle_nonfinite(std::int64_t step);
  void skip_through(std::int64_t step);
  void end_if_module_failed(std::int64_t step);
  void average_replicas();
  void refit_average();
  void save_periodic_checkpoint();
  void evaluate_now();
  void rescue(Fault fault) noexcept;
  void collect_applied_steps() noexcept;
  void tell(const std::string& note);
  void report_progress() const;
  void measure_noise(bool last);
  [[nodiscard]] Outcome close(const std::string& status);

  Parts run_;
  Progress at_;
  Checkpointer saver_;
  RescueToken token_;
  std::optional<EmergencyCheckpointer> urgent_saver_;
  TraceWindow trace_;
  StepClock clock_;
  StragglerDetector latecomers_;
  ExchangeMeter exchanges_;
  std::optional<NoiseMeter> noise_;
  LoadBalancer balancer_;
  Straggler straggler_;
  NoSyncSteps unsent_;
  Evaluation evaluation_;
  EarlyStopping ending_;
  EnergyUse energy_;
  std::shared_ptr<TimeLimit> limit_;  ///< shared with steps still in flight after an error
  double step_s_ = 0;                 ///< duration of the slowest recent step
  bool stop_ = false;                 ///< all ranks know that some rank was asked to stop
  std::string why_stopped_;
  std::optional<std::int64_t> bad_step_;  ///< first step that this rank skipped for NaN or Inf
  bool guard_due_ = false;                ///< all ranks know that rank 0 wants a checkpoint
  std::int64_t guarded_ = 0;              ///< step of the last periodic save; covers earlier requests
  std::int64_t refitted_ = 0;             ///< the step at which the statistics of the EMA were last measured
  float last_loss_ = 0;
  double data_waited_ = 0;
};

}  // namespace lockstep::trainer
