// What `lockstep watch` shows of a run. Reading it takes the same time however long the run is: it comes
// from status.json, and from the ends of the logs, which also stand in for the status of an older release.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "analysis/report/stored_run.h"
#include "core/system/slurm_queue.h"
#include "job/report/run_files.h"
#include "job/usage/usage_record.h"

namespace lockstep::report::watch {

enum class RunState : std::uint8_t {
  queued,
  starting,
  running,
  stalled,  ///< its processes are alive, but make no steps
  silent,   ///< it has neither ended nor written for a while, so it was probably killed
  stopped,
  failed,
  done
};

struct RunView {
  std::string directory;  ///< empty while a job has none
  bool of_script = false;
  /// The steps count from the start of the launch, because a script has not resumed from a known step.
  bool counts_per_launch = false;
  std::string name;  ///< of the script or model
  RunState state = RunState::starting;
  double now_s = 0;    ///< Unix time
  double quiet_s = 0;  ///< how long it has been stalled or silent
  double eta_s = trainer::kNotRecorded;
  trainer::LiveStatus status;
  trainer::RunOutcome outcome;
  int ranks = 0;  ///< 0: unknown
  std::int64_t restarts = 0;
  std::optional<trainer::RunEvent> evaluation;  ///< the newest
  std::vector<std::string> output;              ///< the last lines of rank 0's log, unescaped
  std::optional<trainer::UsageRecord> usage;    ///< the usage of rank 0's node
  /// read_view() leaves this empty, because finding the mistakes opens a file per rank.
  std::vector<ScriptMistake> mistakes;
  std::string job;
  std::string simulated_link = {};  ///< debug.link; empty: the network is real
  SlurmRecord slurm;                ///< its state is empty if it is unknown
};

/// Never throws for missing or damaged files. `total_steps`, if positive, replaces that of the run.
[[nodiscard]] RunView read_view(const std::string& directory, std::int64_t total_steps = 0);

/// Adds what Slurm reports about the job of the run.
void add_job(const std::string& job, const SlurmRecord& record, RunView& view);

/// Whether nothing will continue the run unless its user does.
[[nodiscard]] bool has_ended(const RunView& view);

}  // namespace lockstep::report::watch
