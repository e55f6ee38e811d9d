// Statistics of timings. Times are compared by ratios, so means and intervals are those of logarithms: a
// launch that took twice as long weighs as much as one that took half.
#pragma once

#include <cstddef>
#include <limits>
#include <span>
#include <vector>

namespace lockstep::scaling {

inline constexpr double kUnknown = std::numeric_limits<double>::quiet_NaN();

/// A value with its 95 % confidence interval; the ends are NaN where one or two measurements say too little
/// of spread.
struct Estimate {
  double value = kUnknown;
  double low = kUnknown;
  double high = kUnknown;
  /// The same times `factor` > 0.
  [[nodiscard]] Estimate times(double factor) const { return {value * factor, low * factor, high * factor}; }
};

/// The value below which `part` of the samples lie; 0 for none.
[[nodiscard]] double quantile(std::span<const double> samples, double part);
[[nodiscard]] inline double median(std::span<const double> samples) { return quantile(samples, 0.5); }

/// The chance that |T| exceeds `t` for Student's distribution with `freedom` >= 1.
[[nodiscard]] double student_tail(double t, double freedom);
/// The t that |T| exceeds with chance 0.05.
[[nodiscard]] double student_limit(double freedom);

/// Geometric mean of positive values with Student's interval. For a ratio of two configurations give the
/// ratios of launches that were neighbours in time: what slows both cancels.
[[nodiscard]] Estimate geometric_mean(std::span<const double> values);

/// The mean, with Student's interval, of differences, which may be negative.
[[nodiscard]] Estimate arithmetic_mean(std::span<const double> values);

/// The mean of `after` less that of `before` with Welch's interval, for which each needs two values that
/// differ.
[[nodiscard]] Estimate difference_of_means(std::span<const double> before, std::span<const double> after);
/// The same of positive values as a ratio: of geometric means, `after` / `before`.
[[nodiscard]] Estimate ratio_of_means(std::span<const double> before, std::span<const double> after);

/// The serial fraction that a speed-up on `ranks` times as many ranks implies (Karp and Flatt, 1990). NaN for
/// one rank.
[[nodiscard]] double serial_fraction(double speedup, double ranks);

/// How many steps at the start are left out: at least 10, then in blocks of 10 until a block's median is
/// within 1 %, or within its own noise, of the steps after it. At most half of them.
[[nodiscard]] std::size_t warm_up(std::span<const double> steps);

/// Positions of values so far from the median that chance hardly explains them: by more than 5 %, and by five
/// standard deviations as the median deviation tells them. Needs four values.
[[nodiscard]] std::vector<std::size_t> outliers(std::span<const double> values);

/// Whether a machine grew slower or faster while it was measured. `series` holds the values of each
/// configuration by round; each is compared with its own mean.
struct Drift {
  double change = 0;  ///< from the first to the last round: 0.1 is 10 % slower
  double chance = 1;  ///< that a steady machine shows as much
};
[[nodiscard]] Drift drift(const std::vector<std::vector<double>>& series);

}  // namespace lockstep::scaling
