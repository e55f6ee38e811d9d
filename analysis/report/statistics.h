// Statistics of timings. Times are compared as ratios, so means and intervals are computed on logarithms: a
// launch that took twice as long has the same weight as one that took half as long.
#pragma once

#include <cstddef>
#include <limits>
#include <span>
#include <vector>

namespace lockstep::report {

inline constexpr double kUnknown = std::numeric_limits<double>::quiet_NaN();

/// A value with its 95 % confidence interval. The bounds are NaN if one or two measurements are too few to
/// estimate the variance.
struct Estimate {
  double value = kUnknown;
  double low = kUnknown;
  double high = kUnknown;
  /// Scales the estimate by `factor` > 0.
  [[nodiscard]] Estimate times(double factor) const { return {value * factor, low * factor, high * factor}; }
};

/// The quantile at the fraction `part`; 0 if there are no samples.
[[nodiscard]] double quantile(std::span<const double> samples, double part);
[[nodiscard]] inline double median(std::span<const double> samples) { return quantile(samples, 0.5); }

/// P(
/// T
///  > t) for Student's t-distribution with `freedom` >= 1 degrees of freedom.
[[nodiscard]] double student_tail(double t, double freedom);
/// The two-sided critical value of t at significance level 0.05.
[[nodiscard]] double student_limit(double freedom);

/// Geometric mean of positive values with a t-interval. To compare two configurations, pass the ratios of
/// launches that ran close together in time, so that common slowdowns cancel.
[[nodiscard]] Estimate geometric_mean(std::span<const double> values);

/// Arithmetic mean with a t-interval, for values that may be negative, such as differences.
[[nodiscard]] Estimate arithmetic_mean(std::span<const double> values);

/// mean(after) - mean(before) with Welch's interval, which needs two distinct values in each group.
[[nodiscard]] Estimate difference_of_means(std::span<const double> before, std::span<const double> after);
/// The same for the ratio of geometric means of positive values, `after` / `before`.
[[nodiscard]] Estimate ratio_of_means(std::span<const double> before, std::span<const double> after);

/// The serial fraction that a speed-up on `ranks` times as many ranks implies (Karp and Flatt, 1990). NaN for
/// one rank.
[[nodiscard]] double serial_fraction(double speedup, double ranks);

/// The number of warm-up steps to exclude: at least 10, then blocks of 10 until a block's median is within 1
/// %, or within its own noise, of the remaining steps. At most half of all steps.
[[nodiscard]] std::size_t warm_up(std::span<const double> steps);

/// Indices of values that differ from the median by more than 5 % and by five standard deviations, estimated
/// from the median absolute deviation. Needs at least four values.
[[nodiscard]] std::vector<std::size_t> outliers(std::span<const double> values);

/// Whether the machine became slower or faster during the measurement. `series` contains the values of each
/// configuration by round; each is compared with its own mean.
struct Drift {
  double change = 0;  ///< from the first to the last round: 0.1 is 10 % slower
  double chance = 1;  ///< p-value for the hypothesis of no drift
};
[[nodiscard]] Drift drift(const std::vector<std::vector<double>>& series);

}  // namespace lockstep::report
