// What a run tells: lines on the terminal (rank 0), metrics.jsonl, summary.json and the resolved config in
// the run directory.
#pragma once

#include <cstdint>
#include <limits>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "job/report/run_status.h"
#include "trainer/metric/evaluate.h"
#include "trainer/report/progress.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

/// One finished step and the time since the one before finished.
struct StepRecord {
  StepResult result;
  double seconds = 0;
  double data_wait_s = 0;
  double job_left_s = std::numeric_limits<double>::infinity();  ///< until the batch system ends the job
  std::int64_t more_samples = 0;  ///< samples beyond RunFacts::global_batch; negative for a smaller batch
};

/// What became of the target that a run trained to (trainer/metric/target.h).
struct TargetEnd {
  std::string text;  ///< "accuracy 0.94"
  bool reached = false;
  SpentTime spent;  ///< until it was reached
};

/// How a run ended.
struct RunEnd {
  std::string status;  ///< "done", "stopped", "diverged"
  std::int64_t steps = 0;
  std::uint64_t parameter_hash = 0;
  std::uint64_t state_hash = 0;
  std::string checkpoint;       ///< newest, relative to the run directory; empty: none
  std::int64_t wire_bytes = 0;  ///< that rank 0 sent in all steps, also before the run was resumed
  RunDiagnosis diagnosis = {};  ///< on rank 0
  std::optional<TargetEnd> target = {};
  double energy_j = -1;  ///< of all devices that computed, since the job began to train; negative: unknown
  std::vector<std::int64_t> staleness = {};       ///< on rank 0: asynchronous updates by their staleness
  std::vector<std::int64_t> split = {};           ///< Progress::split
  std::optional<double> noise_scale = {};         ///< in samples
  std::int64_t unreported_bytes = 0;              ///< see StepEngine::unreported_bytes()
  std::optional<double> compressed_share = {};    ///< see RunContext::compressed_share()
  std::vector<std::string> unused_settings = {};  ///< keys
};

class RunLog {
 public:
  virtual ~RunLog() = default;
  virtual void start(const RunFacts& facts) = 0;
  virtual void step(const StepRecord& record) = 0;
  virtual void evaluation(std::int64_t step, const Evaluation& evaluation, bool best) = 0;
  /// Writes a line of metrics.jsonl with this `event` and these values, and their TensorBoard scalars.
  virtual void statistic(std::int64_t /*step*/, const std::string& /*event*/, const NamedValues& /*values*/) {
  }
  virtual void checkpoint(std::int64_t /*step*/, const std::string& /*path*/, double /*seconds*/) {}
  /// A sentence worth a line on the terminal and in the log file.
  virtual void note(std::string_view /*sentence*/) {}
  /// Writes summary.json and the closing lines.
  virtual void finish(const RunEnd& end) = 0;
};

/// Rank 0 of a run; `log_every` steps between lines. `directory` exists. A resumed run appends to
/// metrics.jsonl after dropping lines of steps that will be repeated. A `quiet` log prints nothing.
[[nodiscard]] std::unique_ptr<RunLog> make_run_log(const std::string& directory, std::int64_t log_every,
                                                   bool quiet = false);
/// Every other rank: says nothing.
[[nodiscard]] std::unique_ptr<RunLog> make_silent_log();

}  // namespace lockstep::trainer
