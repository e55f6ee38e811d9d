// Measures what sending gradients costs a step (debug.unsent_from): steps with and without it take turns in
// one run, and all else they do alike. The difference is the exposed communication, with the memory and the
// cores that it takes from computing, which no clock around a wait sees.
//
// Ranks train by themselves in the steps without, so the weights of before come back at the end.
#pragma once

#include <cstdint>

#include "core/config/options.h"
#include "trainer/run/step_engine.h"

namespace lockstep::trainer {

/// Steps of a turn. The first of them still feels the turn before.
inline constexpr std::int64_t kUnsentTurn = 6;

class UnsentSteps {
 public:
  /// `debug`: the section of the config.
  explicit UnsentSteps(const Options& debug) : from_(debug.integer("unsent_from")) {}

  /// Collective. Before `step` is enqueued.
  void before(std::int64_t step, StepEngine& engine, Stream& compute);
  /// Collective, while nothing is in flight. Brings back the weights of before, if any step came without.
  void end(StepEngine& engine);

 private:
  std::int64_t from_;
  StateMap model_;  ///< empty: all steps so far were sent
};

}  // namespace lockstep::trainer
