// A whole training run of one rank: builds the parts that the config names, runs the loop, evaluates, saves,
// and reports. What can be refused is refused before anything is written.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "comm/transport.h"
#include "core/config/options.h"
#include "trainer/report/run_log.h"
#include "trainer/run/workload.h"
#include "trainer/setup/batch_plan.h"

namespace lockstep::trainer {

/// What is done and kept of a run.
struct Standing {
  std::int64_t step = 0;   ///< updates done
  std::string checkpoint;  ///< the newest, relative to the run directory; empty: none
  double save_s = 0;       ///< what the longest save took
};

struct TrainingOptions {
  std::string run_directory;  ///< exists; the same on every rank
  bool resume = false;
  /// Asked once a step, by any thread: the name of the signal that wants the run to stop, or empty. Null:
  /// never. Any rank may answer; all stop in the same step.
  std::function<std::string()> asked_to_stop;
  /// Who asks to stop may kill the ranks soon after: when a step takes longer than that, rank 0 saves what
  /// was done before it, and says so.
  bool save_urgently = false;
  /// For rank 0: when the job ends. The run stops before that, in time for its last checkpoint.
  std::chrono::steady_clock::time_point job_end = std::chrono::steady_clock::time_point::max();
  /// When this process began: what the time to a target counts from.
  std::chrono::steady_clock::time_point began = std::chrono::steady_clock::now();
  /// Where to put how the run stands when its steps end, also by an error. Null: nowhere.
  Standing* standing = nullptr;
  /// Called from a catch clause on a rank whose device has failed. Must make the collectives of the other
  /// ranks fail, so that one of them saves. Null: none does.
  std::function<void()> hand_over = {};
};

/// How a run ended, the same on every rank.
struct Outcome {
  int exit_code = 0;   ///< 0 done, 75 stopped early and resumable
  std::string reason;  ///< why it stopped early
  RunEnd end;
  float last_loss = 0;
  Evaluation evaluation;  ///< the last one; no values when there was none
};

/// A run whose parts are built from a config and whose input was found good. Nothing is written yet.
class PreparedRun {
 public:
  virtual ~PreparedRun() = default;
  /// Steps of the whole training, and their samples.
  [[nodiscard]] virtual const BatchPlan& plan() const noexcept = 0;
  /// Collective, once. Trains from the config's start or the newest checkpoint to its end. Throws Error; a
  /// diverged run throws Fault::diverged naming rank, slot and samples.
  [[nodiscard]] virtual Outcome run(RunLog& log, const TrainingOptions& options) = 0;
};

/// Collective. Throws Error for a config, data, weights or device that cannot be trained with. Lends `config`
/// and `world`, which must outlive the run. `resumed`: the run directory to resume, if any; the file of
/// `init.weights` is read only where that has no checkpoint.
[[nodiscard]] std::unique_ptr<PreparedRun> prepare_run(const Config& config, comm::World& world,
                                                       std::unique_ptr<Workload> workload,
                                                       const std::string& resumed = "");

/// Collective. prepare_run() and run() at once, in a directory that exists.
[[nodiscard]] Outcome train(const Config& config, comm::World& world, std::unique_ptr<Workload> workload,
                            RunLog& log, const TrainingOptions& options);

}  // namespace lockstep::trainer
