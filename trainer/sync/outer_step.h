// The outer optimizer of rules whose replicas train by themselves. What replicas have moved since they last
// met is a gradient to it; it moves the anchor, the model that they started from. SGD with Nesterov's
// momentum, as in Douillard et al., "DiLoCo", 2023:
//
//   b = m b + movement;   anchor = anchor - rate (movement + m b)
#pragma once

#include "trainer/step/context.h"

namespace lockstep::trainer {

struct OuterRule {
  float rate = 1;
  float momentum = 0;

  /// Whether the anchor just takes the movement.
  [[nodiscard]] bool neutral() const noexcept { return rate == 1 && momentum == 0; }
};

/// The same part of f32 arrays.
struct OuterArrays {
  FlatSpan anchor;
  FlatSpan momentum;
  FlatSpan movement;
  FlatSpan work;  ///< overwritten
};

/// Enqueues one outer step on the compute stream, unless `scalars` tell of a number that is not finite.
void outer_step(const StepSite& site, const OuterRule& rule, const OuterArrays& arrays,
                const StepScalars* scalars);

}  // namespace lockstep::trainer
