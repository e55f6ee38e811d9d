#include "trainer/metric/confusion.h"

#include <cstddef>

#include "trainer/metric/top_classes.h"

namespace lockstep::trainer {

Confusion::Confusion(const Judged& samples) {
  if (samples.tokens || samples.classes > kMostClasses) return;
  classes_ = static_cast<std::size_t>(samples.classes);
  counts_.resize(classes_ * classes_);
}

void Confusion::add(const Evaluated& batch) {
  if (counts_.empty() || batch.prediction.empty()) return;
  const auto points = static_cast<std::size_t>(batch.target_shape.count() / batch.target_shape[0]);
  const auto* labels = static_cast<const std::int32_t*>(batch.target);
  for (std::size_t row = 0; row < static_cast<std::size_t>(batch.rows); ++row) {
    const auto scores = batch.prediction.subspan(row * classes_ * points, classes_ * points);
    const std::vector<std::int32_t> predicted = best_classes(scores, points);
    for (std::size_t point = 0; point < points; ++point) {
      const std::int32_t label = labels[row * points + point];
      if (label != batch.ignore_index)
        counts_[static_cast<std::size_t>(label) * classes_ + static_cast<std::size_t>(predicted[point])] += 1;
    }
  }
}

}  // namespace lockstep::trainer
