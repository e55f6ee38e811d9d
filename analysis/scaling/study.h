// A scaling study: step times from several launches of each point, stored in scaling.json.
//
// A point is a rank count, a global batch size and settings. A launch is one run of the program at a point,
// and a round is one launch of every point. Strong and weak scaling are two selections of points.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "analysis/bench/bench_network.h"
#include "analysis/report/escape.h"
#include "analysis/report/statistics.h"
#include "analysis/scaling/study_forecast.h"

namespace lockstep::scaling {

using report::Estimate, report::kUnknown, report::Table;

/// Step time breakdown in ms, averaged over ranks.
struct Phases {
  double data = 0;  ///< waiting for the data loader
  double forward = 0;
  double backward = 0;
  double update = 0;
  double exposed = 0;        ///< waiting for the all-reduce
  double other = 0;          ///< the remainder: gaps between kernels, host overhead
  double encoding = 0;       ///< compression and decompression; overlaps the phases above
  double communication = 0;  ///< total, hidden or exposed; overlaps the phases above
};

/// Idle time of the average rank per step, in ms; idle time + compute time = step time. The last rank to
/// reach the all-reduce waits for no other rank, so its wait is pure communication. Any additional wait of
/// the other ranks is attributed to that straggler.
struct Waits {
  double communication = 0;
  double samples = 0;         ///< data wait common to all ranks
  double uneven_samples = 0;  ///< extra data wait of the last rank
  double uneven_work = 0;     ///< compute time of the last rank above the average
  [[nodiscard]] double all() const { return communication + samples + uneven_samples + uneven_work; }
};

/// One rank in the traced steps. For a script, those are the timed steps.
struct RankWork {
  double busy_ms = 0;     ///< compute time per step, excluding waits
  double samples_ms = 0;  ///< data wait
  double last = 0;        ///< fraction of steps in which it reached the all-reduce last
};

struct Launch {
  int round = 0;
  int call = 0;  ///< invocation of `lockstep scale` (its launches are consecutive), from 1; 0: unknown
  /// Cores used by other programs and idle cores just before the launch, if all ranks run on this host.
  double other_cores = 0, idle_cores = 0;
  double step_ms = 0;  ///< median after warm-up; with periodic synchronisation, the mean over full periods
  double p95_ms = 0;
  std::int64_t steps = 0;     ///< timed steps
  std::int64_t left_out = 0;  ///< excluded warm-up steps
  /// Per step, by the busiest rank; -1: not counted. Older studies have rank 0 here, and no mean.
  double wire_bytes = 0;
  /// Extra time per step compared with interleaved steps that send no gradients; NaN if not measured.
  double exposed_ms = kUnknown;
  double traced_ms = 0;         ///< step time during tracing; 0: no trace
  std::vector<RankWork> ranks;  ///< from the traced steps
  double least_work_ms = 0;     ///< compute time of the fastest rank in each step
  Waits waits;
  Phases phases;
  double mean_ms = kUnknown;          ///< of the timed steps; only for scripts
  double mean_wire_bytes = kUnknown;  ///< over the ranks
  double link_ms = kUnknown;          ///< of a step if only the simulated link took time
  double nominal_bytes = kUnknown;    ///< of a ring, in place of those of a library's all-reduce
  double waited_ms = kUnknown;        ///< by rank 0 for other ranks, the mean over the timed steps
  bool is_simulated = false;          ///< its times are those of core/device/simulated_time.h
};

/// Where the ranks of a point ran, as they recorded it themselves. Counts are 0 if unknown.
struct Placement {
  std::vector<std::string> hosts = {};  ///< of all launches, sorted
  int machines = 0;                     ///< running kernels; fewer than the nodes if hosts are emulated
  int threads = 0;                      ///< compute threads of all ranks
  int cores = 0;                        ///< that those threads could use, at most one each
  int gpus = 0;
  int allocated_cores = 0;                 ///< ranks x Slurm's cores per task
  std::vector<std::string> hardware = {};  ///< the processors of each kind of node in all launches, sorted
};

struct TimedValue {
  double seconds = 0, value = 0;
  std::int64_t step = 0;  ///< 0: unknown
};

/// One training of a point until `train.until` is reached or the config's training ends.
struct TargetRun {
  std::int64_t seed = 0;
  bool reached = false;
  bool diverged = false;
  double steps = 0, samples = kUnknown;      ///< the samples are counted only in a training with train.until
  double seconds = 0;                        ///< with evaluations and checkpoints, without start-up
  std::vector<TimedValue> evaluations = {};  ///< of the first metric of the target
  bool ended_early = false;                  ///< a choice has rejected it before its end
  std::vector<double> losses = {};           ///< of the first training steps and the last one
};

/// What the launches of a script have shown at a point.
struct ScriptFindings {
  double fewest_inputs = 0, most_inputs = 0;  ///< elements that rank 0's model got in a step; 0: unknown
  bool alone = false;                         ///< the ranks did not communicate
  std::vector<std::vector<std::int64_t>> shapes = {};  ///< of the trainable parameters of its DDP models
  double gradient_bytes = 0;                           ///< that those all-reduce per step; 0: unknown
  std::string remedy = {};                             ///< the verdict of the last launch, if it names one
  friend bool operator==(const ScriptFindings&, const ScriptFindings&) = default;
};

/// How the ranks of a point synchronise, after a preset and defaults have been applied.
struct Synchronisation {
  std::string rule = {};  ///< empty: not recorded
  std::string compressor = {};
  std::int64_t interval = 1;  ///< steps between exchanges
  std::int64_t cycle = 0;     ///< see traffic.h; known after a launch, and not stored
};

struct Point {
  int ranks = 1;
  std::int64_t batch = 0;             ///< global
  std::vector<std::string> settings;  ///< sweep settings: "allreduce.name=ring"
  std::vector<Launch> launches;
  int nodes = 0;  ///< on which its ranks ran; 0: unknown
  Placement placement = {};
  std::string algorithm = {};        ///< of the all-reduce
  double flops_per_sample = 0;       ///< forward and backward; 0: unknown
  std::int64_t steps_per_epoch = 0;  ///< 0: unknown
  std::vector<TargetRun> target_runs = {};
  std::string failure = {};    ///< why its last launch or training failed
  bool batch_is_known = true;  ///< false: `batch` is only proportional to that of a script
  ScriptFindings script = {};
  Synchronisation sync = {};
  std::vector<std::string> unused_settings = {};  ///< the keys of `settings` that its launches did not use
  std::string compressor_hash = {};               ///< of the code of its own compressor
  [[nodiscard]] bool same_as(const Point& other) const {
    return ranks == other.ranks && batch == other.batch && settings == other.settings;
  }
};

/// The points of one line in a chart, by ascending rank count; the first is the reference.
struct Curve {
  Mode mode = Mode::strong;
  std::vector<std::string> settings;
  std::vector<std::size_t> points;  ///< indices into Study::points
};

/// The script of a study that has no config (script_study.h).
struct ScriptStudy {
  std::vector<std::string> command = {};   ///< with its placeholders
  std::vector<std::string> settings = {};  ///< for `lockstep run --set`
  std::string python = {}, cpu_backend = {};
  std::string file_hash = {};  ///< of the script itself, without what it imports
  int threads = 0;             ///< OMP_NUM_THREADS; 0: not known before a job starts
  bool passes_batch = false;   ///< a placeholder gives the script its batch size
  bool mode_is_given = false;  ///< by --mode or a batch size
};

struct Study {
  std::string recipe;                ///< config name
  std::string config;                ///< the resolved config
  std::string launcher;              ///< launcher command with its options; empty: unknown
  std::vector<std::string> machine;  ///< host, build and details reported by the launches, one per line
  std::vector<std::string> notes;    ///< caveats about the measurement
  std::vector<Curve> curves;
  std::vector<Point> points;
  StudyForecast outlook;      ///< empty if no forecast was requested
  std::string training = {};  ///< the resolved config without the overrides of timed launches; empty: unknown
  std::string target = {};    ///< of `train.until`: "accuracy 0.94"
  double min_efficiency = 0.8;  ///< the report names the largest size that keeps it
  bool separate_jobs = false;   ///< each node count was measured in its own Slurm job
  std::int64_t parameters = 0;  ///< of the model that was launched first; 0: unknown
  std::optional<ScriptStudy> script = {};
  bool chooses = false;     ///< see choice.h
  double tolerance = 0;     ///< the largest gap that a choice accepts; 0: the default
  std::string metric = {};  ///< that the trainings of a script or a choice follow; empty: not known yet
  bench::NetworkTimes network = {};  ///< from the calibration, with the settings of the first curve
  /// Whether the study itself watches its trainings, instead of passing them train.until.
  [[nodiscard]] bool follows_trainings() const { return chooses || (script && !target.empty()); }
  /// Appends new lines to `machine`; launches on other hosts report different details.
  void add_facts(const std::vector<std::string>& facts);
  void add_note(const std::string& note);  ///< ignores duplicates and empty strings
};

/// As recorded. For scripts and older studies, as the settings of the point and of the study imply.
[[nodiscard]] Synchronisation synchronisation_of(const Study& study, const Point& point);
/// The simulated link of a curve, as in debug.link; empty: none.
[[nodiscard]] std::string simulated_link_of(const Study& study, const Curve& curve);
/// Whether the launches take simulated time (core/device/simulated_time.h), as far as they have recorded it.
/// That needs a config with a simulated link and simulated computation in all curves, and no earlier launches
/// that all took real time.
[[nodiscard]] bool uses_simulated_time(const Study& study);
/// The numeric value of `key` in the resolved config `config` with the sweep `settings`; 0 if it has none.
[[nodiscard]] double number_setting(const std::string& config, const std::vector<std::string>& settings,
                                    const std::string& key);
/// "1 node", "2 nodes".
[[nodiscard]] std::string count_text(std::int64_t count, const std::string& noun);
/// "4 ranks on 2 nodes"; "4 ranks" if the nodes are unknown.
[[nodiscard]] std::string size_text(const Point& point);
/// `prefix` and the global batch size; empty if it is unknown.
[[nodiscard]] std::string batch_text(const Point& point, const std::string& prefix = "");
/// "1 rank", "2 ranks".
[[nodiscard]] std::string ranks_text(int ranks);
/// `prefix` and "allreduce.name=ring, compress.name=int8"; empty for the unmodified config.
[[nodiscard]] std::string settings_text(const std::vector<std::string>& settings,
                                        const std::string& prefix = "");

/// Serialise and parse scaling.json. The parser throws Fault::config, naming `file`, for invalid input.
[[nodiscard]] std::string study_text(const Study& study);
[[nodiscard]] Study read_study(const std::string& text, const std::string& file);
[[nodiscard]] Study load_study(const std::string& file);
/// Replaces a file in the --output directory atomically. Throws Fault::config if it cannot be written.
void write_output(const std::string& file, const std::string& text);

}  // namespace lockstep::scaling
