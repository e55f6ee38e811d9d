// The outer optimizer of rules with local steps. It treats the replicas' parameter delta since the last
// synchronisation as a pseudo-gradient and updates the anchor, the model that they started from.
// SGD with Nesterov momentum, as in Douillard et al., "DiLoCo", 2023:
//
//   b = m b + delta;   anchor = anchor - rate (delta + m b)
#pragma once

#include "trainer/step/context.h"

namespace lockstep::trainer {

struct OuterRule {
  float rate = 1;
  float momentum = 0;

  /// Whether the pseudo-gradient is applied to the anchor unchanged.
  [[nodiscard]] bool neutral() const noexcept { return rate == 1 && momentum == 0; }
};

/// Corresponding slices of f32 arrays.
struct OuterArrays {
  FlatSpan anchor;
  FlatSpan momentum;
  FlatSpan delta;
  FlatSpan work;  ///< overwritten
};

/// Enqueues one outer step on the compute stream; it is skipped if `scalars` report NaN or Inf.
void outer_step(const StepContext& site, const OuterRule& rule, const OuterArrays& arrays,
                const StepScalars* scalars);

}  // namespace lockstep::trainer
