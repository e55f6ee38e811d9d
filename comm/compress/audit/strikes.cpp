#include "comm/compress/audit/strikes.h"

#include <algorithm>
#include <cassert>
#include <cmath>
#include <functional>
#include <utility>

namespace lockstep::comm::audit {
namespace {

/// A fault must show in this many audits in a row. A compressor without an error bound gets more.
constexpr int kStrikesWithBound = 4, kStrikesWithoutBound = 8;
/// Errors are clipped at so many root mean squares, so that a few values of a sparse tensor do not decide.
constexpr double kClippedError = 1.5;
/// The largest squared error along the true mean. A result that is off by a factor of 2 has 0.25.
constexpr double kLargestBias = 0.1;
/// From this cosine on, a result is taken for a multiple of the true mean.
constexpr double kParallelCosine = 0.95;
/// A sample has a direction only if more than this share of its values are not zero.
constexpr double kDenseShare = 0.9;
/// Shorter samples count as this long in a cosine, as in torch.cosine_similarity().
constexpr double kShortestNorm = 1e-8;

SampledValues errors_of(const Measurement& found) {
  SampledValues errors{};
  std::ranges::transform(found.decoded, found.exact, errors.begin(), std::minus());
  return errors;
}

/// Every comparison with NaN is false, so a tensor that is not finite exceeds nothing.
bool exceeds_bound(const Measurement& found, double bound) {
  SampledValues errors = errors_of(found);
  for (double& error : errors) error = std::clamp(error, -kClippedError, kClippedError);
  const double along_mean = mean_product(errors, found.exact);
  const double bias = along_mean * along_mean / mean_square(found.exact);
  return mean_square(errors) > bound || bias > kLargestBias;
}

/// Returns the cosine of the decoded values with the true ones, or 0 if they are parallel but over 4 times
/// too long or short. Other results that are sparse or off by a factor of 2, such as sketches, have none.
std::optional<double> comparable_cosine(const Measurement& found) {
  const double decoded_norm = std::sqrt(kSampledValues * mean_square(found.decoded));
  const double exact_norm = std::sqrt(kSampledValues * mean_square(found.exact));
  const double doublings = std::abs(std::log2(decoded_norm / exact_norm));
  const double norms = std::max(decoded_norm, kShortestNorm) * std::max(exact_norm, kShortestNorm);
  const double cosine = kSampledValues * mean_product(found.decoded, found.exact) / norms;
  if (cosine > kParallelCosine && doublings > 2) return 0;

  const auto nonzeros = std::ranges::count_if(found.decoded, [](double value) { return value != 0; });
  const bool is_dense = static_cast<double>(nonzeros) > kDenseShare * kSampledValues;
  if (is_dense && doublings < 1) return cosine;
  return std::nullopt;
}

bool is_no_estimate(const Measurement& found, double least_cosine) {
  return found.is_empty || comparable_cosine(found).value_or(1) < least_cosine;
}

}  // namespace

std::vector<std::string> Strikes::add(std::span<const Measurement> tensors,
                                      std::span<const Tolerance> tolerances) {
  assert(tensors.size() == tolerances.size());
  std::vector<std::string> faulty;

  // Each tensor with a bound has its own series, which an audit without a strike ends.
  std::map<std::string, Series> earlier = std::exchange(bounded_, {});
  for (std::size_t i = 0; i < tensors.size(); ++i) {
    const Measurement& found = tensors[i];
    const std::optional<double> bound = tolerances[i].error;
    if (!bound || !exceeds_bound(found, *bound)) continue;
    // After a spike, error feedback releases an error that at least halves from audit to audit.
    const Series& before = earlier[found.name];
    const double squared_error = mean_square(errors_of(found)) * found.scale;
    const bool persists = squared_error > before.squared_error / 4;
    const int strikes = persists ? before.strikes + 1 : 1;
    bounded_[found.name] = {.strikes = strikes, .squared_error = squared_error};
    if (strikes >= kStrikesWithBound) faulty.push_back(found.name);
  }

  // The other tensors share one series.
  std::vector<std::string> unbounded;
  bool are_all_off = true;
  for (std::size_t i = 0; i < tensors.size(); ++i) {
    if (tolerances[i].error) continue;
    unbounded.push_back(tensors[i].name);
    are_all_off = are_all_off && is_no_estimate(tensors[i], tolerances[i].cosine);
  }
  unbounded_ = are_all_off && !unbounded.empty() ? unbounded_ + 1 : 0;
  if (unbounded_ >= kStrikesWithoutBound) faulty.insert(faulty.end(), unbounded.begin(), unbounded.end());
  return faulty;
}

}  // namespace lockstep::comm::audit
