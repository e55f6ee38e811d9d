#include "trainer/sync/outer_step.h"

#include "core/vector/vector.h"

namespace lockstep::trainer {

/// New values are computed in `work`, because only mix() knows whether the step is skipped.
void outer_step(const StepContext& site, const OuterRule& rule, const OuterArrays& arrays,
                const StepScalars* scalars) {
  const FlatSpan work = arrays.work;
  Stream& stream = site.compute;
  vector::cast(arrays.momentum, work, stream);
  vector::scale(rule.momentum, work, stream);
  vector::axpy(1, arrays.delta, work, stream);
  site.kernels.mix(arrays.momentum, work, 0, scalars, stream);
  vector::scale(-rule.rate * rule.momentum, work, stream);
  vector::axpy(-rule.rate, arrays.delta, work, stream);
  vector::axpy(1, arrays.anchor, work, stream);
  site.kernels.mix(arrays.anchor, work, 0, scalars, stream);
}

}  // namespace lockstep::trainer
