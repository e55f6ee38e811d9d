// status.json: the state of a run now, which rank 0 replaces every few seconds and `lockstep watch` reads
// (docs/reference/run-files.md). Its size depends on the number of ranks, but not on the number of steps.
// The facts of a run that its other records share are here too.
//
// An unknown number is NaN in these structs and null in the file.
#pragma once

#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <string>
#include <utility>
#include <vector>

namespace lockstep::trainer {

class JsonFields;

inline constexpr double kNotRecorded = std::numeric_limits<double>::quiet_NaN();

/// Numbers by name, in order.
using NamedValues = std::vector<std::pair<std::string, double>>;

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
  std::int64_t more_samples = 0;  ///< seen beyond `global_batch` per step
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

/// Seconds of a run up to the evaluation that ended it, each counted once.
struct SpentTime {
  double start = 0;       ///< before the first step: opening data, building the model, connecting ranks
  double data = 0;        ///< steps waited for data
  double steps = 0;       ///< all else between the others
  double evaluation = 0;  ///< evaluations
  double saving = 0;      ///< training waited for checkpoints
  [[nodiscard]] double total() const { return start + data + steps + evaluation + saving; }
};

/// How much of a run is complete and saved.
struct RunStatus {
  std::int64_t step = 0;   ///< completed updates
  std::string checkpoint;  ///< the newest, relative to the run directory; empty: none
  double save_s = 0;       ///< duration of the longest save
};

/// The division of a step, in milliseconds. The known phases add up to the step time: `other` includes the
/// time of those that are unknown.
struct StepPhases {
  double data = kNotRecorded, forward = kNotRecorded, backward = kNotRecorded;
  double wait = kNotRecorded;  ///< for other ranks, including exposed communication
  double optimizer = kNotRecorded, other = kNotRecorded;
};

/// A line of the user's Python code, with the library code that it calls.
struct SlowLine {
  std::string file;
  int line = 0;
  std::string function;
  double ms = kNotRecorded;  ///< per step
};

/// What limits the speed of a run.
struct Verdict {
  std::string cause = "unknown";  ///< "healthy", or one of the causes in docs/guides/performance.md
  std::optional<int> rank;        ///< if one rank causes it
  std::string host;               ///< if one rank or host causes it
  double gain = kNotRecorded;     ///< the fraction of the run time that removing the cause would save
  std::string text, remedy;
  std::vector<SlowLine> lines = {};            ///< where the time goes, the slowest first
  std::vector<std::string> observations = {};  ///< settings that cost an unknown amount of time
};

/// The waiting that one rank has caused.
struct StragglerCost {
  int rank = 0;
  double last_in = 0;  ///< the fraction of the steps in which the others waited for it
  double cost_ms = 0;  ///< their mean wait per step
};

/// The diagnosis of all steps of a launch.
struct RunDiagnosis {
  static constexpr std::size_t kMostStragglers = 16;
  StepPhases phases_ms;  ///< the mean over the ranks
  double exposed_comm_ms = kNotRecorded;
  Verdict verdict;
  std::vector<StragglerCost> stragglers;  ///< by decreasing cost
};

struct GpuStatus {
  double utilisation = kNotRecorded;   ///< from 0 to 1
  std::vector<std::string> throttled;  ///< the reasons: "power", "thermal", "hardware"
};

struct RankStatus {
  int rank = 0;
  std::string host;
  StepPhases phases_ms;
  double caused_ms = kNotRecorded;  ///< the other ranks' mean wait for this one, per step
  std::optional<GpuStatus> gpu;
};

/// The losses of evenly spaced steps, from the first one on.
class LossHistory {
 public:
  using Point = std::pair<std::int64_t, double>;  ///< step and loss
  static constexpr std::size_t kMostPoints = 128;

  /// Steps must increase. A loss that is not finite is left out.
  void add(std::int64_t step, double loss);
  [[nodiscard]] const std::vector<Point>& points() const noexcept { return points_; }

 private:
  std::vector<Point> points_;
  std::int64_t spacing_ = 1;
};

/// The levels of compress.name=auto in a launch of a script, each after the number of its first step.
using CompressionLevels = std::vector<std::pair<std::int64_t, std::string>>;

struct LiveStatus {
  struct Checkpoint {
    std::int64_t step = -1;
    std::string path;              ///< may be empty
    double time_s = kNotRecorded;  ///< Unix time
  };

  int version = 1;
  double updated_s = kNotRecorded;  ///< Unix time
  std::int64_t step = 0;            ///< completed steps
  std::optional<std::int64_t> total_steps;
  /// Of recent steps, without evaluations and checkpoints, as are `phases_ms` and `ranks`.
  double samples_per_s = kNotRecorded, step_ms = kNotRecorded;
  std::optional<double> loss;
  std::vector<LossHistory::Point> loss_history;
  CompressionLevels compression_levels;
  StepPhases phases_ms;  ///< the mean over the ranks
  double exposed_comm_ms = kNotRecorded, wire_bytes_per_step = kNotRecorded;
  double evaluation_s = kNotRecorded, checkpoint_s = kNotRecorded;  ///< totals of this launch
  std::vector<RankStatus> ranks;
  Verdict verdict;
  std::optional<Checkpoint> checkpoint;  ///< the newest
  /// On separate disks: the latest save that would survive the loss of any host. Its step is -1 if none
  /// would.
  std::optional<Checkpoint> replicated;
  double deadline_s = kNotRecorded;  ///< Unix time at which the time limit ends the job
};

void list_fields(JsonFields& field, StepPhases& self);
void list_fields(JsonFields& field, Verdict& self);
void list_fields(JsonFields& field, StragglerCost& self);
void list_fields(JsonFields& field, LiveStatus& self);

/// "0m07s", "59m59s"; from an hour on "1h00m". Rounded to what is shown.
[[nodiscard]] std::string duration_text(double seconds);
[[nodiscard]] double unix_time_s();

/// Returns a text such as "none from step 1, int4 from step 3".
[[nodiscard]] std::string levels_text(const CompressionLevels& levels);

/// Returns a text such as "train.py:4 in get_batch(), 50.1 ms per step; ...", which is empty if the verdict
/// has no lines.
[[nodiscard]] std::string slow_lines_text(const Verdict& verdict);
/// Returns the verdict's observations as one sentence, or an empty string.
[[nodiscard]] std::string observations_text(const Verdict& verdict);
/// Returns the slow lines and the observations, each in the form ". Label: text".
[[nodiscard]] std::string verdict_details(const Verdict& verdict);
/// "data: rank 1 on n2 waits ... Possible gain: 31 % of the run time. Remedy: ...".
[[nodiscard]] std::string verdict_line(const Verdict& verdict);

/// Atomically replaces the run's status.json. Returns false if it cannot, and then leaves the old file.
bool write_status(const std::string& directory, const LiveStatus& status);
/// Empty if the run has no readable status.json. A missing or damaged field keeps its default.
[[nodiscard]] std::optional<LiveStatus> read_status(const std::string& directory);

}  // namespace lockstep::trainer
