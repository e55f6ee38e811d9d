// Trains a workload on the ranks of a job. training.cpp shows a run from start to end.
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

namespace lockstep::trainer {

/// How the loop reaches the job when a rank fails. Each may be null.
struct FailureHooks {
  std::function<void()> record;     ///< called from a catch clause: records the error in the run directory
  std::function<void()> hand_over;  ///< the same, and makes the collectives of all ranks fail
  std::function<bool()> peer_lost;
};

struct TrainingOptions {
  std::string run_directory;  ///< exists; the same on every rank
  bool resume = false;
  /// Polled in every step, from any thread. Returns the reason to stop, such as a signal's name, or an empty
  /// string. One rank's request stops all ranks after the same step. May be null.
  std::function<std::string()> asked_to_stop;
  /// The ranks may be killed soon after a stop request, so rank 0 does not wait for a slow step to save.
  bool save_urgently = false;
  /// On rank 0: when the job ends. The run stops early enough to write its final checkpoint.
  std::chrono::steady_clock::time_point job_end = std::chrono::steady_clock::time_point::max();
  /// When this process started; the time to reach a target includes its start-up.
  std::chrono::steady_clock::time_point began = std::chrono::steady_clock::now();
  /// Filled in when the loop ends, also by an error. May be null.
  RunStatus* status = nullptr;
  FailureHooks failure = {};
};

/// How a run ended; the same on every rank.
struct Outcome {
  int exit_code = 0;   ///< 0: done; 75: stopped early and resumable
  std::string reason;  ///< why it stopped early
  RunEnd end;
  float last_loss = 0;
  Evaluation evaluation;  ///< the last one; no values if there was none
};

/// Collective. Trains from the initial weights, or from the newest checkpoint, to the end or a stop request.
/// If an error leaves the weights intact, saves them, and adds the newest checkpoint to the error's hint.
[[nodiscard]] Outcome train(const Config& config, comm::World& world, std::unique_ptr<Workload> workload,
                            RunLog& log, const TrainingOptions& options);

class RunContext;
/// The same, once per context, for a caller that creates the run directory only if the setup has succeeded.
[[nodiscard]] Outcome train(RunContext& run, RunLog& log, const TrainingOptions& options);

}  // namespace lockstep::trainer
