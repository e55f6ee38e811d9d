#include "comm/compress/audit/sample.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <limits>
#include <numeric>

#include "core/error.h"

namespace lockstep::comm::audit {
namespace {

/// Below this, the squares in a float32 norm underflow.
constexpr double kSmallestInNorm = 1e-18;

/// The summed buffer's entries on one tensor.
struct TensorSums {
  double input_squares = 0;
  double result_squares = 0;
  std::span<const float> inputs;
  std::span<const float> decoded;
};

/// Unlike std::max, this returns NaN if either argument is NaN.
double larger_or_nan(double left, double right) { return std::isnan(right) ? right : std::max(left, right); }

/// If all ranks have the same hash, the sum of each of its bits is 0 or the number of ranks.
bool have_same_hash(std::span<const float> bit_sums, int ranks) {
  return std::ranges::all_of(bit_sums, [&](double sum) { return std::fmod(sum, ranks) == 0; });
}

Measurement measure_tensor(const SampledTensor& tensor, const TensorSums& sums, Members members) {
  Measurement found{.name = tensor.name};
  std::ranges::transform(sums.inputs, found.exact.begin(), [&](double sum) { return sum * tensor.factor; });
  std::ranges::copy(sums.decoded, found.decoded.begin());
  const bool has_signal = std::ranges::any_of(found.exact, [](double value) { return value != 0; });
  found.is_empty = sums.result_squares == 0 && has_signal;

  // Find the scale. The sample's own mean square counts too, in case it has hit a few large values.
  const int copies = members.is_sharded ? 1 : members.ranks;
  const double input_squares = sums.input_squares * (tensor.factor * tensor.factor);
  const double squares = larger_or_nan(input_squares, sums.result_squares / copies);
  const double smallest = std::max(tensor.underflow, kSmallestInNorm);
  found.scale = larger_or_nan(squares / static_cast<double>(tensor.size), mean_square(found.exact));
  found.scale += smallest * smallest;
  found.resolution = smallest * smallest / found.scale;

  // Convert the values to its units.
  constexpr double kNoUnit = std::numeric_limits<double>::quiet_NaN();
  const double unit = std::isfinite(found.scale) ? std::sqrt(found.scale) : kNoUnit;
  for (double& value : found.exact) value /= unit;
  for (double& value : found.decoded) value /= unit;
  return found;
}

}  // namespace

double mean_product(const SampledValues& left, const SampledValues& right) {
  return std::inner_product(left.begin(), left.end(), right.begin(), 0.0) / kSampledValues;
}

bool is_finite(const Measurement& found) {
  return std::isfinite(mean_square(found.exact) + mean_square(found.decoded));
}

std::optional<Reading> read_sample(std::span<const float> sums, std::span<const SampledTensor> tensors,
                                   Members members) {
  const std::size_t count = tensors.size();
  if (sums.size() != 1 + kHashBits + 2 * count * (1 + kSampledValues)) {
    throw Error(Fault::internal, fmt::format("an audit of {} tensors has {} sums", count, sums.size()),
                "use the Python package and the library of the same release");
  }
  const auto take = [&](std::size_t size) {
    const std::span<const float> section = sums.first(size);
    sums = sums.subspan(size);
    return section;
  };
  const float flags = take(1).front();
  const auto hash_bits = take(kHashBits);
  const auto input_squares = take(count);
  const auto result_squares = take(count);
  const auto inputs = take(count * kSampledValues);
  const auto decoded = take(count * kSampledValues);
  if (!members.is_sharded && !have_same_hash(hash_bits, members.ranks)) return std::nullopt;

  Reading reading{.any_flag = flags != 0};
  reading.tensors.reserve(count);
  for (std::size_t i = 0; i < count; ++i) {
    const TensorSums own{.input_squares = input_squares[i],
                         .result_squares = result_squares[i],
                         .inputs = inputs.subspan(i * kSampledValues, kSampledValues),
                         .decoded = decoded.subspan(i * kSampledValues, kSampledValues)};
    reading.tensors.push_back(measure_tensor(tensors[i], own, members));
  }
  return reading;
}

}  // namespace lockstep::comm::audit
