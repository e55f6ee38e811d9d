// The exponential moving average (EMA) of a model, which evaluation and export use. Batch-norm statistics are
// averaged with the weights, as timm's ModelEmaV3 does: those of the newest weights do not fit the average.
// Before an evaluation they are measured again (trainer/run/refit_statistics.h).
#pragma once

#include <cstdint>
#include <string>

#include "trainer/step/context.h"

namespace lockstep::trainer {

class MovingAverage {
 public:
  /// `site` must outlive it. With a decay of 0 it holds and does nothing.
  MovingAverage(const StepContext& site, const EmaRule& rule);

  /// Enqueues starting the average at the current model.
  void begin();
  /// Enqueues one update, unless the step is skipped.
  void update(const StepScalars* scalars);

  /// The averages of the trainable parameters and of the running statistics; empty without an average.
  [[nodiscard]] FlatSpan values() const noexcept { return values_.span; }
  [[nodiscard]] FlatSpan state() const noexcept { return state_.span; }
  /// A warning if the starting weights still dominate the average after `steps` steps; otherwise empty.
  [[nodiscard]] std::string warning(std::int64_t steps) const;

  /// Blocking. Averages missing from the checkpoint start at the current model, so load the model first.
  void save(StateWriter& writer) const;
  void load(const StateReader& reader);

 private:
  const StepContext& site_;
  EmaRule rule_;
  FlatArray values_, state_;
};

}  // namespace lockstep::trainer
