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

#include "trainer/metric/evaluate.h"
#include "trainer/report/progress.h"
#include "trainer/report/run_status.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

/// What the run is, for the header on the terminal and the summary.
struct RunFacts {
  std::string config;  ///< resolved, for config.yaml; empty leaves that as it is
  std::string model;
  std::string data;
  std::vector<std::string> data_lines;  ///< what the model gets from it, with labels
  std::string device;
  std::string schedule;
  std::string compressor = "none";
  std::string compression_pattern;  ///< how compressed values travel; empty without any
  std::string simulated_link;       ///< empty: the network is real
  std::string world;
  std::string recipe;      ///< optimizer, learning-rate schedule and loss; may be empty
  std::string evaluation;  ///< the split, and the metric that selects the best checkpoint; may be empty
  int ranks = 1;
  std::int64_t parameters = 0;
  std::int64_t global_batch = 0;
  bool batch_varies = false;      ///< the batch size varies, so `global_batch` and `microbatch` are averages
  std::int64_t more_samples = 0;  ///< see Progress
  std::int64_t microbatch = 0;
  std::int64_t microbatches_per_step = 0;
  std::int64_t steps = 0;
  std::int64_t first_step = 0;
  std::int64_t steps_per_epoch = 1;
  std::int64_t samples = 0;  ///< of the training data
  std::int64_t seed = 0;
  std::int64_t buckets = 0;
  std::string unit = "samples";
  double units_per_sample = 1;  ///< tokens per sample for language models
  double startup_s = 0;         ///< since this process began
  bool nominal_bytes = false;   ///< the bytes sent include estimates for the collectives of MPI or NCCL
  /// Seen in so many steps.
  [[nodiscard]] std::int64_t samples_after(std::int64_t done) const noexcept {
    return done * global_batch + more_samples;
  }
};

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

/// Whether `directory` has results that only a resumed run may change.
[[nodiscard]] bool holds_run(const std::string& directory);

class RunLock;
/// Makes the run directory (and parents), claims it if asked to, and writes config.yaml into it, unless
/// `resume` finds one there: that describes the checkpoints until the log starts. Empty `wanted`:
/// runs/<name>-<number>, the first number that is free. Throws Fault::config when it cannot be
/// written, or when it holds another run and `resume` is false, and Fault::busy when another job has claimed
/// it.
[[nodiscard]] std::string make_run_directory(const std::string& wanted, const std::string& name, bool resume,
                                             const std::string& resolved_config, RunLock* claim = nullptr);

}  // namespace lockstep::trainer
