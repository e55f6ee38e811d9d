#include "data/loader/shard_kinds.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <span>

#include <nlohmann/json.hpp>

#include "core/hash.h"
#include "data/loader/assemble.h"

namespace lockstep::data {
namespace {

/// The sums over the samples of one host.
struct ShardSums {
  double samples = 0;
  std::map<std::int64_t, double> labels;
  std::vector<double> sums, squares;
};
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ShardSums, samples, labels, sums, squares)

ShardSums shard_sums(const std::vector<SampleTraits>& samples) {
  ShardSums own;
  for (const SampleTraits& sample : samples) {
    ++own.samples;
    if (sample.label >= 0) ++own.labels[sample.label];
    own.sums.resize(std::max(own.sums.size(), sample.values.size()));
    own.squares.resize(own.sums.size());
    for (std::size_t i = 0; i < sample.values.size(); ++i) {
      own.sums[i] += sample.values[i];
      own.squares[i] += sample.values[i] * sample.values[i];
    }
  }
  return own;
}

/// Whether a statistic that follows the chi-squared distribution for random parts is neither chance nor
/// small.
bool shows_difference(double statistic, double freedom, double samples) {
  // Chance passes the first bound in about one of a million tests. The second is the share of the variance
  // that the host must explain.
  constexpr double kDeviations = 6, kMargin = 12, kLeastEffect = 0.05;
  const double excess = statistic - freedom;
  return excess > kDeviations * std::sqrt(2 * freedom) + kMargin && excess > kLeastEffect * samples;
}

bool labels_differ(const std::vector<ShardSums>& hosts) {
  std::map<std::int64_t, double> totals;
  double labelled = 0, sum = 0;
  for (const ShardSums& host : hosts)
    for (const auto& [label, count] : host.labels) {
      totals[label] += count;
      labelled += count;
    }
  for (const ShardSums& host : hosts) {
    double own = 0;
    for (const auto& [label, count] : host.labels) own += count;
    for (const auto& [label, count] : host.labels) sum += count * count / (own * totals[label]);
  }
  const auto freedom = static_cast<double>((std::ssize(totals) - 1) * (std::ssize(hosts) - 1));
  return totals.size() > 1 && shows_difference(labelled * (sum - 1), freedom, labelled);
}

bool value_differs(const std::vector<ShardSums>& hosts, std::size_t value) {
  constexpr double kRoundingNoise = 1e-10;  // of the squares of a constant value
  double samples = 0, sum = 0, squares = 0, of_hosts = 0;
  for (const ShardSums& host : hosts) {
    if (value >= host.sums.size()) continue;
    samples += host.samples;
    sum += host.sums[value];
    squares += host.squares[value];
    of_hosts += host.sums[value] * host.sums[value] / host.samples;
  }
  const double of_mean = sum * sum / samples, total = squares - of_mean;
  return total > kRoundingNoise * squares && shows_difference(samples * (of_hosts - of_mean) / total,
                                                              static_cast<double>(hosts.size() - 1), samples);
}

/// Appends the means of the channels or columns of one tensor, and its root mean square. Missing elements
/// count as 0.
void add_traits(std::span<const float> elements, const Shape& shape, std::vector<double>& values) {
  constexpr std::int64_t kMostParts = 64;
  const auto parts = static_cast<std::size_t>(std::min(shape.rank() > 0 ? shape[0] : 1, kMostParts));
  const std::size_t first = values.size();
  values.resize(first + parts + 1);
  for (std::size_t i = 0; i < elements.size(); ++i) {
    const double element = std::isfinite(elements[i]) ? elements[i] : 0;
    values[first + i * parts / elements.size()] += element;
    values.back() += element * element;
  }
  for (double& each : std::span(values).subspan(first, parts))
    each *= static_cast<double>(parts) / static_cast<double>(elements.size());
  values.back() = std::sqrt(values.back() / static_cast<double>(elements.size()));
}

}  // namespace

std::vector<SampleTraits> traits_of_samples(const Dataset& dataset, const Options& settings) {
  constexpr std::int64_t kFewest = 16, kMost = 1024, kElements = 128 << 20;
  const auto assembler = make_assembler(dataset, settings, {.train = false});
  const LoaderSpec spec = assembler->spec();
  const std::int64_t count = std::min(
      {std::clamp(kElements / spec.input.count(), kFewest, kMost), spec.samples, dataset.scan_limit()});
  std::vector<float> input(static_cast<std::size_t>(spec.input.count())),
      numbers(static_cast<std::size_t>(spec.target.count()));
  std::vector<std::int32_t> labels(numbers.size());
  const bool has_labels = spec.target_dtype == Dtype::i32;
  auto* const target =
      has_labels ? reinterpret_cast<std::byte*>(labels.data()) : reinterpret_cast<std::byte*>(numbers.data());
  std::vector<SampleTraits> all;
  Scratch scratch;
  for (std::int64_t i = 0; i < count; ++i) {
    const Pick pick{.samples = {subset_sample(i, count, spec.samples)}, .rows = 1};
    assembler->assemble(pick, reinterpret_cast<std::byte*>(input.data()), target, scratch);
    SampleTraits& traits = all.emplace_back();
    if (spec.input_dtype == Dtype::f32) add_traits(input, spec.input, traits.values);
    // The labels of one sample depend on each other, so only one of them counts.
    if (has_labels)
      traits.label = labels[mix(static_cast<std::uint64_t>(i), 0) % labels.size()];
    else
      add_traits(numbers, spec.target, traits.values);
  }
  return all;
}

std::string difference_in_kind(const std::vector<SampleTraits>& samples, const Portion& portion,
                               const Hosts& hosts) {
  // The microbatches of a host that has so many times fewer samples per rank are too small for statistics.
  constexpr std::int64_t kSizeRatio = 8;
  std::vector<ShardSums> all;
  for (const std::string& text : hosts.gather(nlohmann::json(shard_sums(samples)).dump()))
    all.push_back(nlohmann::json::parse(text).get<ShardSums>());
  if (labels_differ(all)) return "the hosts' shards differ in their classes";
  for (std::size_t value = 0; value < all.front().sums.size(); ++value)
    if (value_differs(all, value)) return "the hosts' shards differ in their values";
  return portion.most > kSizeRatio * portion.least ? "the hosts' shards differ greatly in size" : "";
}

}  // namespace lockstep::data
