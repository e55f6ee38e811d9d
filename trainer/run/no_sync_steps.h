// Measures communication overhead (debug.unsent_from) by alternating otherwise identical steps with and
// without gradient all-reduce. The difference is the exposed communication time, including contention for
// memory bandwidth and cores, which timing the wait alone would miss.
//
// Replicas diverge without the all-reduce, so the earlier weights are restored at the end.
#pragma once

#include <cstdint>

#include "core/config/options.h"
#include "trainer/run/step_engine.h"

namespace lockstep::trainer {

/// Steps per block. The first step of a block is still affected by the previous block.
inline constexpr std::int64_t kUnsentTurn = 6;

class NoSyncSteps {
 public:
  /// `debug`: the section of the config.
  explicit NoSyncSteps(const Options& debug) : from_(debug.integer("unsent_from")) {}

  /// Collective. Before `step` is enqueued.
  void before(std::int64_t step, StepEngine& engine, Stream& compute);
  /// Collective; no step may be in flight. Restores the saved weights if any step skipped its all-reduce.
  void end(StepEngine& engine);
  [[nodiscard]] bool replicas_differ() const noexcept { return !model_.entries.empty(); }

 private:
  std::int64_t from_;
  StateMap model_;  ///< empty until a step skips its all-reduce
};

}  // namespace lockstep::trainer
