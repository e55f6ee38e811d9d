// What a run directory tells (docs/run-files.md), as far as a report shows it. A run that was killed lacks
// some files, and foreign lines are passed over.
#pragma once

#include <map>
#include <string>
#include <utility>
#include <vector>

#include "tools/report/evaluation_record.h"
#include "tools/report/statistics.h"

namespace lockstep::scaling {

/// How far a run had come.
struct RunPlace {
  double epoch = kUnknown;
  double samples = kUnknown;
  double seconds = kUnknown;  ///< of the whole run; of older ones only those of its steps
};

/// A logged step; NaN where a number is missing or was not finite.
struct LoggedStep {
  RunPlace at;
  double loss = kUnknown;
  double ms = kUnknown;
};

struct LoggedEvaluation {
  RunPlace at;
  std::string metric;  ///< its first value, by which the best one is chosen
  double value = kUnknown;
};

inline constexpr const char* kSpeed = "samples/s";

struct LoggedNoise {
  RunPlace at;
  double samples = kUnknown;  ///< the gradient noise scale
};

struct RunRecord {
  std::string name;                                        ///< what the run is called beside others
  std::string status;                                      ///< "done", "stopped", ...; empty: nobody told
  std::map<std::string, std::string> settings;             ///< in force: "train.steps", "15"
  std::vector<std::pair<std::string, std::string>> facts;  ///< "ranks", "2": what came of it
  /// Numbers to compare: kSpeed, the last evaluation, steps and seconds to the target where it was reached.
  std::map<std::string, double> results;
  std::string target;              ///< of train.until, reached or not; empty: none
  double median_speed = kUnknown;  ///< where results hold the mean one; older runs tell the median alone
  std::vector<LoggedStep> steps;
  std::vector<LoggedEvaluation> evaluations;
  std::vector<LoggedNoise> noise;
  EvaluationRecord last;  ///< evaluation, in detail
  std::vector<std::string> notes;
};

/// The keys and values of a resolved config (Config::resolved()), also of another version.
[[nodiscard]] std::map<std::string, std::string> settings_in(const std::string& resolved);

/// Throws Fault::config when `directory` holds no run.
[[nodiscard]] RunRecord read_run(const std::string& directory);

}  // namespace lockstep::scaling
