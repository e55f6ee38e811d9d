// The components of one rank's training run, and their set-up. Whatever can be rejected is rejected by the
// constructor, before anything is written.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "comm/compress/auto/auto_choice.h"
#include "trainer/metric/criterion.h"
#include "trainer/optim/rate_schedule.h"
#include "trainer/run/resume.h"
#include "trainer/run/step_engine.h"
#include "trainer/run/training.h"
#include "trainer/setup/tune.h"

namespace lockstep::trainer {

class RunContext {
 public:
  /// Collective. Throws Error for a config, data, weights or device that cannot be trained with. The config
  /// and the world must outlive it. `resumed` is the run directory to resume, or empty; `init.weights` is
  /// read only if that has no checkpoint.
  RunContext(const Config& run_config, comm::World& ranks, std::unique_ptr<Workload> unopened,
             const std::string& resumed);
  RunContext(const RunContext&) = delete;
  RunContext& operator=(const RunContext&) = delete;

  /// Collective; call once. Restores the checkpoint or the initial weights, creates the engine, positions the
  /// loader at the first step, and logs what the run is.
  void start(RunLog& run_log, const TrainingOptions& run_options);
  /// Announces `step` to the workload and the optimizer, and returns its learning rate.
  [[nodiscard]] float begin_step(std::int64_t step);
  /// The learning rate that the config's schedule gives `step`.
  [[nodiscard]] float scheduled_rate(std::int64_t step) const;
  /// Records the evaluation after the last completed step, and returns whether it is the best so far.
  bool record_evaluation(const Evaluation& result);
  /// Collective. Evaluates the EMA weights if there are any, otherwise the model. The result has no values if
  /// `interrupted` returned true on some rank, or a rank was lost.
  [[nodiscard]] Evaluation evaluate(const std::function<bool()>& interrupted);

  /// Logs the settings that nothing has used. Call it once all parts of the run have been made.
  void note_unused_settings() const;
  /// Collective. The bytes that compression has sent in this launch, as a share of the uncompressed ones.
  [[nodiscard]] std::optional<double> compressed_share();
  /// Logs `text` unless it is empty.
  void note(const std::string& text) const {
    if (!text.empty()) log->note(text);
  }
  /// The time for which steps have waited for data since the previous call.
  [[nodiscard]] double take_data_wait_s();
  /// The total time in evaluate().
  [[nodiscard]] double evaluated_s() const noexcept { return evaluated_s_; }
  [[nodiscard]] BalanceOptions balance_options() const;
  /// Whether one rank may save its replica without the others. The same on every rank.
  [[nodiscard]] bool survivors_save() const;
  /// Throws Fault::communication if a rank was lost. Call before a step, because local steps send nothing
  /// that could fail.
  void check_peers();

  // Members are constructed in this order, collectively, and each may use those above it until it is
  // destroyed. `log`, `options`, `engine` and `constants` are set by start().
  const Config& config;
  comm::World& world;
  const std::shared_ptr<comm::World> network;  ///< `world`, or its ranks on the link of debug.link
  RunLog* log = nullptr;
  TrainingOptions options;
  const Device device;
  comm::Control control;  ///< for the training thread
  Disks disks;            ///< of the run directory; known from start() on, and earlier if it is resumed
  SavedRun saved;
  const RunPlan run_plan;
  const std::unique_ptr<Workload> workload;
  const BatchPlan plan;
  comm::Control checkpoint_control;                    ///< for the thread that writes a checkpoint
  std::unique_ptr<comm::Collectives> gradients;        ///< all-reduces gradients
  std::unique_ptr<comm::Collectives> norm_statistics;  ///< for synchronised batch norm; may be null
  Replica replica;
  const std::unique_ptr<comm::Collectives> label_counts;  ///< null: all labels count
  const std::unique_ptr<comm::Collectives> balancing;     ///< null: no load balancing
  const std::unique_ptr<data::Loader> loader;
  const std::unique_ptr<Stream> compute;
  const RateSchedule rate;
  const std::int64_t evaluate_every;  ///< steps; 0: at most once, at the end
  std::unique_ptr<Optimizer> optimizer;
  std::unique_ptr<StepEngine> engine;
  StateMap constants;  ///< stored in every checkpoint of this run
  Progress progress;

 private:
  [[nodiscard]] Replica make_replica();
  void load_weights();
  void connect_ranks(std::shared_ptr<const comm::Schedule> schedule);
  [[nodiscard]] TuneRun tune_run(const StepOptions& step);
  void autotune_and_connect(const StateReader& state, StepOptions& step);
  void make_engine(const StateReader& state, std::int64_t first_step);
  void prepare_disks();
  void restore();
  void log_start();

  const bool on_plateau_ = config.part_name("rate_shape") == "plateau";
  CriterionPlan criterion_;  ///< empty without evaluation
  comm::CompressorChoice compressor_;
  std::string autotuned_;       ///< the result of `allreduce.name: auto`
  bool keeps_records_ = false;  ///< this rank describes the run on its disk
  int saved_ranks_ = 0;         ///< that wrote the checkpoint; 0: there is none
  /// The copies of an aborted peer all-reduce still run, and may overwrite gradients during an update. A rank
  /// finds that out only in its next all-reduce (comm/peer/board.h).
  bool peers_write_gradients_ = false;
  bool has_moved_ = false;      ///< the plans are for the checkpoint's placement, which is not the real one
  bool nominal_bytes_ = false;  ///< see RunFacts
  /// From loading init.weights; none until it is known that no checkpoint replaces them.
  std::optional<std::vector<std::string>> weight_notes_;
  double data_waited_s_ = 0, evaluated_s_ = 0;
};

}  // namespace lockstep::trainer
