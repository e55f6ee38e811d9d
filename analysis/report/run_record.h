// Reads the data for a report from a run directory (docs/reference/run-files.md). Tolerates missing files, as
// after a killed run, and skips unrecognised lines.
#pragma once

#include <map>
#include <string>
#include <utility>
#include <vector>

#include "analysis/report/evaluation_record.h"
#include "analysis/report/statistics.h"
#include "job/report/run_status.h"
#include "job/usage/usage_record.h"

namespace lockstep::report {

/// The progress of a run at one point in time.
struct RunPosition {
  double epoch = kUnknown;
  double samples = kUnknown;
  double seconds = kUnknown;  ///< total elapsed time; older runs record only the time spent in steps
  double step = kUnknown;
};

/// A logged step; NaN where a number is missing or was not finite.
struct LoggedStep {
  RunPosition at;
  double loss = kUnknown;
  double ms = kUnknown;
  double rate = kUnknown;  ///< learning rate
};

struct LoggedEvaluation {
  RunPosition at;
  std::string metric;  ///< the primary metric, which selects the best checkpoint
  double value = kUnknown;
  std::string mode = {};  ///< see RunEvent
};

inline constexpr const char* kSpeed = "samples/s";
/// Of scripts, whose batch size may be unknown.
inline constexpr const char* kStepTime = "step_ms";

struct RunRecord {
  std::string name;                                        ///< display name
  std::string status;                                      ///< "done", "stopped", ...; empty: unknown
  std::string reason;                                      ///< why it stopped or failed
  std::map<std::string, std::string> settings;             ///< resolved: "train.steps", "15"
  std::vector<std::pair<std::string, std::string>> facts;  ///< rows of the results table: "ranks", "2"
  /// Values to compare: kSpeed, the last evaluation, and steps and seconds to the target if it was reached.
  std::map<std::string, double> results;
  double last_step = kUnknown, seconds = kUnknown, training_loss = kUnknown;  ///< at its end
  std::string target;              ///< from train.until, reached or not; empty: none
  double median_speed = kUnknown;  ///< set if `results` has the mean; older runs record only the median
  std::vector<LoggedStep> steps;
  std::vector<LoggedEvaluation> evaluations;
  std::vector<LoggedEvaluation> noise;  ///< the gradient noise scale; the metric is empty
  EvaluationRecord last;                ///< details of the last evaluation
  std::vector<std::string> notes;
  trainer::CompressionLevels levels;  ///< of a script, over all launches
  std::int64_t saved_step = -1;
  bool of_script = false;  ///< from `lockstep run`, which logs no epochs or evaluations
  bool in_sweep = false;   ///< the run is a task of a script's sweep, so its name shows the swept values
  std::vector<LoggedEvaluation> throughput;  ///< of a script, in samples per second; the metric is empty
  /// From status.json. Its phases and its verdict are those of the summary, if there is one.
  trainer::LiveStatus live;
  std::vector<trainer::UsageRecord> usage;  ///< one per launch
};

/// Throws Fault::config if `directory` is not a run directory.
[[nodiscard]] RunRecord read_run(const std::string& directory);

}  // namespace lockstep::report
