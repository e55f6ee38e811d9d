// The confusion matrix of labels and predicted classes, counted per sample or, for segmentation, per pixel.
#pragma once

#include <cstdint>
#include <vector>

#include "trainer/metric/metric.h"

namespace lockstep::trainer {

class Confusion {
 public:
  /// A larger matrix would be unreadable and expensive to all-reduce.
  static constexpr std::int64_t kMostClasses = 1000;

  /// Counts nothing for regression, for tokens, or with more than kMostClasses classes.
  explicit Confusion(const Judged& samples);

  /// Adds one microbatch. A tie counts for the class with the lower index.
  void add(const Evaluated& batch);
  /// Indexed [label, prediction]; the caller sums it over ranks. Empty if nothing is counted.
  [[nodiscard]] std::vector<double>& counts() noexcept { return counts_; }

 private:
  std::size_t classes_ = 0;
  std::vector<double> counts_;
};

}  // namespace lockstep::trainer
