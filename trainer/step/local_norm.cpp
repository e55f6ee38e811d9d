#include "trainer/step/local_norm.h"

#include <numeric>
#include <span>

#include "core/vector/vector.h"

namespace lockstep::trainer {

/// Backward completes at least a slot a call, and calls once more at its end.
LocalNorm::LocalNorm(const StepContext& site)
    : site_(site),
      parts_(make_array(site.replica.device(), Dtype::f64,
                        static_cast<std::int64_t>(site.replica.store().layout().slots().size()) + 1)) {}

void LocalNorm::add(FlatSpan gradients, std::int64_t end, bool whole) {
  if (end > begun_)
    vector::sum_of_squares(gradients.part(begun_, end - begun_), parts_.span.part(part_++, 1), site_.compute);
  begun_ = end;
  if (whole) part_ = begun_ = 0;
}

void LocalNorm::read(void* host) {
  const FlatSpan to{.data = host, .count = parts_.span.count, .dtype = Dtype::f64, .device = Device{}};
  copy(parts_.span, to, site_.compute);
}

double LocalNorm::sum(const void* host) const {
  const std::span parts(static_cast<const double*>(host), static_cast<std::size_t>(parts_.span.count));
  return std::accumulate(parts.begin(), parts.end(), 0.0);
}

}  // namespace lockstep::trainer
