// How far a run has come: what the loop must remember besides the model and the optimizer.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "core/tensor/state.h"
#include "job/report/run_status.h"
#include "trainer/optim/plateau.h"

namespace lockstep::trainer {

struct Progress {
  std::int64_t first = 0;       ///< step at which this process began
  std::int64_t next = 0;        ///< step to enqueue
  std::int64_t done = 0;        ///< updates done
  std::int64_t skips = 0;       ///< steps left out because they were not finite
  std::int64_t saved = -1;      ///< step of the newest checkpoint
  std::int64_t evaluated = -1;  ///< step of the newest evaluation
  std::optional<double> best;   ///< best value of the metric so far
  std::optional<std::int64_t> best_step;
  std::int64_t worse = 0;  ///< evaluations in a row that were no better
  std::string criterion;   ///< metric and split: values of others are not compared; empty: unknown
  std::vector<std::pair<std::string, double>> latest = {};  ///< the results of the newest evaluation
  std::string reached;  ///< the target (Target::text()) that the newest evaluation reached; empty: none
  SpentTime spent;      ///< also by processes before this one; where there is a target
  std::int64_t global_batch = 0;  ///< samples of a step over all ranks; 0: unknown
  /// Samples seen beyond `done` steps of `global_batch`: those before the run was resumed may have had
  /// others.
  std::int64_t more_samples = 0;
  /// That rank 0 sent in all steps, also in those left out and before the run was resumed.
  std::int64_t wire_bytes = 0;
  /// Loaded from a checkpoint that one rank saved alone, before the statistics of the EMA could be refitted.
  bool rescued = false;
  std::vector<std::int64_t> split = {};  ///< with load balancing: microbatches by rank in the last step
  PlateauState plateau = {};

  /// Takes note of an evaluation after step `done`; true when it is the best so far.
  bool note_evaluation(double value, bool larger_is_better);
  /// The multiple of `every` that the run stands at or will reach next, beyond `done`. `every` > 0.
  [[nodiscard]] std::int64_t next_multiple(std::int64_t every) const { return (done / every + 1) * every; }
  /// True when `every` is in force (> 0) and divides `done`.
  [[nodiscard]] bool due(std::int64_t every) const { return every > 0 && done % every == 0; }

  /// True when the best evaluation lies `patience` (> 0) evaluations back.
  [[nodiscard]] bool out_of_patience(std::int64_t patience) const {
    return patience > 0 && evaluated == done && worse >= patience;
  }

  void save(StateWriter& writer) const;
  /// Continues after `step`, the one that the checkpoint was written at, with steps of `global_batch` and
  /// evaluations `criterion`. Where those were others, the next one is the best.
  void load(const StateReader& reader, std::int64_t step);
};

/// Until `steps` are done, when those from `first` to `done` (at least one) took `elapsed_s`.
[[nodiscard]] double seconds_left(double elapsed_s, std::int64_t first, std::int64_t done,
                                  std::int64_t steps);

}  // namespace lockstep::trainer
