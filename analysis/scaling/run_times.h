// Reads the step times of a finished launch from metrics.jsonl, which logs every step, and from the traces of
// all ranks, which cover the last steps.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "analysis/scaling/study.h"
#include "job/report/run_files.h"

namespace lockstep::scaling {

using trainer::RunEvent;

/// The median step time after warm-up. With periodic synchronisation: the median, over complete periods, of
/// the mean step time in a period. If the steps hold a whole `cycle` (traffic.h): the mean over the last one.
[[nodiscard]] Launch launch_of_steps(const std::vector<RunEvent>& steps, std::int64_t cycle = 0);

/// Exposed communication time: the median of steps that sent gradients minus the median of steps that did
/// not. They alternate in blocks at the end of `steps`; the first step of each block is excluded. NaN if all
/// steps sent gradients.
[[nodiscard]] double exposed_of(const std::vector<RunEvent>& steps);

/// A trace span of one rank, in ms; `track` is "compute", "communication" or "host".
struct Span {
  std::string track, name;
  std::int64_t step = 0;
  double begin = 0, end = 0;
};

/// Adds the timings from the traces of all ranks, unless a rank has fewer than three traced steps. The first
/// step is excluded because its buffers are cold.
void add_traces(const std::vector<std::vector<Span>>& ranks, Launch& launch);

/// Adds the same timings from the diagnosis of a script, unless that could not measure the waiting.
void add_diagnosis(const trainer::LiveStatus& status, Launch& launch);

/// Adds the same timings for a launch in simulated time, given the mean computation of each rank in a step.
void add_simulated_work(const std::vector<double>& computed_ms, Launch& launch);

/// Reads the run in `directory`, whose first `timed` steps precede the traced and comparison steps. Throws
/// Fault::internal if it logged no steps. `prefers_simulated`: see uses_simulated_time().
[[nodiscard]] Launch read_launch_times(const std::string& directory, int ranks, int timed,
                                       bool prefers_simulated = false);

/// The metric that `lockstep run --trial` logs: the training loss, averaged over ranks and recent steps.
inline constexpr const char* kTrainingLoss = "train_loss";
[[nodiscard]] bool rises(const std::string& metric);
/// "validation loss", "training loss".
[[nodiscard]] std::string metric_text(const std::string& metric);
/// These two return the name and the number of a target such as "loss 0.3".
[[nodiscard]] std::string metric_of(const std::string& target);
[[nodiscard]] double threshold_of(const std::string& target);

struct TrainingCurve {
  std::string metric;
  std::vector<TimedValue> values;  ///< a script's times count from its first step
  bool diverged = false;           ///< the last value is not finite; `values` has only those that are
};
/// Reads what the training in `directory` has logged so far. Its metric is the study's, if that is known.
/// Otherwise it is that of the target, or "loss", or any other evaluation, with the training loss as the last
/// resort for a loss.
[[nodiscard]] TrainingCurve read_curve(const std::string& directory, const Study& study);
/// Returns the losses of the first five logged steps and of the last one, or nothing if there are no more.
[[nodiscard]] std::vector<double> read_losses(const std::string& directory);
/// Returns at most 100 evenly spaced values, which end with the last one.
[[nodiscard]] std::vector<TimedValue> thinned(const std::vector<TimedValue>& values);
/// Sets `reached`, `steps` and `seconds` from the first evaluation that meets the threshold, or else the
/// last.
void set_time_to_target(const std::string& metric, double threshold, TargetRun& run);

/// Replaces the times of a training by those of its steps in simulated time, if the point has that.
void simulate_times(const Point& point, TargetRun& run);

/// Reads a training with `train.until`; empty unless it is done or has diverged.
[[nodiscard]] std::optional<TargetRun> read_target_run(const std::string& directory);

}  // namespace lockstep::scaling
