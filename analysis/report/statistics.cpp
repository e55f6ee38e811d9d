#include "analysis/report/statistics.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <numbers>
#include <numeric>

namespace lockstep::report {

namespace {

/// By two values an interval of 95 % is 13 times as wide as their distance, which tells nobody anything.
constexpr std::size_t kFewestForSpread = 3;
constexpr std::size_t kBlock = 10;  ///< steps that a warm-up is judged by
/// Beyond this Student's distribution is the normal one to three digits, and the sum below stays exact.
constexpr double kMostFreedom = 1000;

struct Moments {
  double count = 0, mean = 0, variance = 0;  ///< of one value
};

Moments moments(const std::vector<double>& values) {
  Moments all{.count = static_cast<double>(values.size())};
  all.mean = std::accumulate(values.begin(), values.end(), 0.0) / all.count;
  for (const double value : values) all.variance += (value - all.mean) * (value - all.mean);
  all.variance /= std::max(1.0, all.count - 1);
  return all;
}

std::vector<double> logarithms(std::span<const double> values) {
  std::vector<double> logs(values.size());
  std::ranges::transform(values, logs.begin(), [](double value) { return std::log(value); });
  return logs;
}

/// Integral of cos(x)^power from 0 to `end` by Simpson's rule.
double cosine_integral(double power, double end) {
  constexpr int kParts = 400;
  double sum = 0;
  for (int i = 0; i <= kParts; ++i) {
    const double weight = i == 0 || i == kParts ? 1 : i % 2 == 1 ? 4 : 2;
    sum += weight * std::pow(std::max(0.0, std::cos(end * i / kParts)), power);
  }
  return sum * end / kParts / 3;
}

Estimate interval(double mean, double error, double freedom) {
  const double width = student_limit(freedom) * error;
  return {std::exp(mean), std::exp(mean - width), std::exp(mean + width)};
}

/// Median distance from the median, as the standard deviation that normal values would have with it.
double robust_deviation(std::span<const double> values) {
  constexpr double kNormal = 1.4826;
  const double middle = median(values);
  std::vector<double> distances;
  for (const double value : values) distances.push_back(std::abs(value - middle));
  return kNormal * median(distances);
}

}  // namespace

double quantile(std::span<const double> samples, double part) {
  if (samples.empty()) return 0;
  std::vector<double> sorted(samples.begin(), samples.end());
  std::ranges::sort(sorted);
  const double at = part * static_cast<double>(sorted.size() - 1);
  const auto below = static_cast<std::size_t>(at);
  const std::size_t above = std::min(below + 1, sorted.size() - 1);
  return std::lerp(sorted[below], sorted[above], at - static_cast<double>(below));
}

/// With t = sqrt(freedom) tan(x) the density becomes cos(x)^(freedom - 1).
double student_tail(double t, double freedom) {
  const double power = std::clamp(freedom, 1.0, kMostFreedom) - 1;
  const double angle = std::atan(std::abs(t) / std::sqrt(power + 1));
  return std::max(0.0, 1 - cosine_integral(power, angle) / cosine_integral(power, std::numbers::pi / 2));
}

double student_limit(double freedom) {
  thread_local std::map<double, double> known;  // a report asks for the same few values for every figure
  if (const auto found = known.find(freedom); found != known.end() && found->first == freedom)
    return found->second;
  double low = 1.9, high = 13;  // for endless freedom and for 1
  while (high - low > 1e-4) {
    const double middle = (low + high) / 2;
    (student_tail(middle, freedom) > 0.05 ? low : high) = middle;
  }
  if (freedom == std::floor(freedom)) known.emplace(freedom, high);
  return high;
}

Estimate geometric_mean(std::span<const double> values) {
  if (values.empty()) return {};
  const Moments logs = moments(logarithms(values));
  if (values.size() < kFewestForSpread) return {.value = std::exp(logs.mean)};
  return interval(logs.mean, std::sqrt(logs.variance / logs.count), logs.count - 1);
}

Estimate arithmetic_mean(std::span<const double> values) {
  if (values.empty()) return {};
  const Moments all = moments({values.begin(), values.end()});
  if (values.size() < kFewestForSpread) return {.value = all.mean};
  const double width = student_limit(all.count - 1) * std::sqrt(all.variance / all.count);
  return {all.mean, all.mean - width, all.mean + width};
}

/// With the degrees of freedom of Welch and Satterthwaite.
Estimate difference_of_means(std::span<const double> before, std::span<const double> after) {
  if (before.empty() || after.empty()) return {};
  const Moments from = moments({before.begin(), before.end()}), to = moments({after.begin(), after.end()});
  const double change = to.mean - from.mean, a = from.variance / from.count, b = to.variance / to.count;
  if (from.count < 2 || to.count < 2) return {.value = change};
  if (a + b == 0) return {.value = change};  // copies tell nothing of chance
  const double freedom = (a + b) * (a + b) / (a * a / (from.count - 1) + b * b / (to.count - 1));
  const double width = student_limit(freedom) * std::sqrt(a + b);
  return {change, change - width, change + width};
}

Estimate ratio_of_means(std::span<const double> before, std::span<const double> after) {
  const Estimate logs = difference_of_means(logarithms(before), logarithms(after));
  return {std::exp(logs.value), std::exp(logs.low), std::exp(logs.high)};
}

double serial_fraction(double speedup, double ranks) {
  return ranks > 1 ? (1 / speedup - 1 / ranks) / (1 - 1 / ranks) : kUnknown;
}

std::size_t warm_up(std::span<const double> steps) {
  constexpr double kAlike = 0.01, kMedianError = 1.2533;  // of a median, in errors of a mean
  std::size_t dropped = kBlock;
  for (; dropped + 2 * kBlock <= steps.size() && 2 * (dropped + kBlock) <= steps.size(); dropped += kBlock) {
    const auto block = steps.subspan(dropped, kBlock), rest = steps.subspan(dropped + kBlock);
    const double noise = 2 * kMedianError * robust_deviation(block) / std::sqrt(static_cast<double>(kBlock));
    if (std::abs(median(block) - median(rest)) <= std::max(kAlike * median(rest), noise)) break;
  }
  return std::min(dropped, steps.size() / 2);
}

std::vector<std::size_t> outliers(std::span<const double> values) {
  constexpr double kFar = 5, kWorthMention = 0.05;
  std::vector<std::size_t> found;
  if (values.size() < 4) return found;
  const std::vector<double> logs = logarithms(values);
  const double middle = median(logs), limit = std::max(kWorthMention, kFar * robust_deviation(logs));
  for (std::size_t i = 0; i < logs.size(); ++i)
    if (std::abs(logs[i] - middle) > limit) found.push_back(i);
  return found;
}

Drift drift(const std::vector<std::vector<double>>& series) {
  double xx = 0, xy = 0, yy = 0, freedom = -1, longest = 0;
  for (const std::vector<double>& values : series) {
    if (values.size() < 2) continue;
    const std::vector<double> logs = logarithms(values);
    const double mean = moments(logs).mean, centre = static_cast<double>(logs.size() - 1) / 2;
    for (std::size_t i = 0; i < logs.size(); ++i) {
      const double x = static_cast<double>(i) - centre, y = logs[i] - mean;
      xx += x * x, xy += x * y, yy += y * y;
    }
    freedom += static_cast<double>(logs.size() - 1);
    longest = std::max(longest, static_cast<double>(logs.size() - 1));
  }
  if (freedom < 1) return {};
  const double slope = xy / xx, error = std::sqrt(std::max(0.0, yy - slope * xy) / freedom / xx);
  const double change = std::expm1(slope * longest);
  if (error == 0) return {change, slope == 0 ? 1.0 : 0.0};
  return {change, student_tail(slope / error, freedom)};
}

}  // namespace lockstep::report
