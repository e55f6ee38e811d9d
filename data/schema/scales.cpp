#include "data/schema/scales.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <optional>
#include <vector>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/layout.h"
#include "data/schema/split_tensors.h"
#include "data/schema/statistics.h"
#include "data/schema/tensor_access.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kFirstSeen = 16;           ///< samples that tell whether numbers are far from 1
constexpr std::int64_t kMeasured = 64;            ///< samples, from all over the set, that are measured
constexpr std::int64_t kNumbers = 1 << 16;        ///< or as many as hold so many numbers
constexpr std::int64_t kMostBytes = 256 << 20;    ///< of them
constexpr double kSmallest = 0.01, kLargest = 3;  ///< root mean squares that trainings cope with

constexpr std::size_t kMostNamed = 8;  ///< channels whose numbers a note tells

struct Scale {
  std::vector<double> mean, deviation;  ///< per channel
};

/// Of up to `most` samples, the first ones or spread over the set; none where numbers are infinite.
std::optional<Scale> measure(const Dataset& set, int tensor, std::int64_t most, bool spread,
                             std::int64_t channels) {
  TensorSpec spec = set.sample()[static_cast<std::size_t>(tensor)];
  const auto bytes = static_cast<std::int64_t>(std::max<std::size_t>(1, spec.bytes()));
  if (spread) most = std::max(most, kNumbers / std::max<std::int64_t>(1, spec.shape.count()));
  const std::int64_t count =
      std::min({most, set.size(), set.scan_limit(), std::max<std::int64_t>(1, kMostBytes / bytes)});
  spec.missing = true;  // NaN that no attribute names is refused when it is fed
  ChannelStatistics statistics(spec, static_cast<std::size_t>(channels));
  std::vector<std::byte> stored;
  for (std::int64_t i = 0; i < count; ++i) {
    const std::int64_t sample[] = {spread ? i * set.size() / count : i};
    read_tensor(set, tensor, sample, stored);
    if (!statistics.add(stored.data(), 1)) return {};
  }
  return Scale{statistics.mean(), statistics.deviation()};
}

bool is_far(const Scale& scale) {
  for (std::size_t i = 0; i < scale.mean.size(); ++i) {
    const double size = std::hypot(scale.mean[i], scale.deviation[i]);
    if (size < kSmallest || size > kLargest) return true;
  }
  return false;
}

/// The numbers of a tensor whose first samples are far from 1.
std::optional<Scale> far_scale(const Dataset& set, int tensor, std::int64_t channels) {
  const auto first = measure(set, tensor, kFirstSeen, false, channels);
  if (!first || !is_far(*first)) return {};
  return measure(set, tensor, kMeasured, true, channels);
}

/// What to do where pictures of 0 to 255 lie in other numbers than bytes; empty where none do.
std::string range_note(const Dataset& set, int input) {
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(input)];
  if (spec.bytes() > (std::size_t{1} << 22)) return {};
  std::vector<std::int64_t> first(static_cast<std::size_t>(std::min(kFirstSeen, set.size())));
  std::iota(first.begin(), first.end(), 0);
  std::vector<std::byte> stored;
  read_tensor(set, input, first, stored);
  double most = 0;
  for (std::size_t i = 0; i < first.size() * static_cast<std::size_t>(spec.shape.count()); ++i) {
    const auto value = element_as<double>(stored.data(), spec.dtype, i);
    if (value < 0 || value > 255 || std::nearbyint(value) != value) return {};
    most = std::max(most, value);
  }
  if (most < 128) return {};
  return fmt::format(
      "'{}' contains values from 0 to 255 as {} and is not normalised: store them as u8, or set data.mean "
      "and data.deviation, for example to 127.5",
      spec.name, name_of(spec.dtype));
}

std::string list_of(const std::vector<double>& numbers) {
  return fmt::format("[{:.8g}]", fmt::join(numbers, ", "));
}

int spatial_axes_of(const Options& settings) { return static_cast<int>(settings.integer("spatial_axes")); }

void estimate_statistics(Hdf5Samples& set, int input, const Options& settings) {
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(input)];
  const std::int64_t channels = channels_of(spec.shape, spatial_axes_of(settings));
  const auto scale = measure(set, input, kMeasured, true, channels);
  if (!scale)
    throw Error(Fault::data, fmt::format("cannot estimate the mean of '{}', which contains Inf", spec.name),
                "replace the infinite values, or set data.mean and data.deviation");
  set.state("mean", fmt::format("{}", fmt::join(scale->mean, ", ")));
  set.state("deviation", fmt::format("{}", fmt::join(scale->deviation, ", ")));
  set.state("mean_of", "");
}

}  // namespace

bool is_regression_target(const TensorSpec& tensor) {
  return (tensor.dtype == Dtype::f32 || tensor.dtype == Dtype::f64) && is_target_name(tensor.name) &&
         !tensor.boxes;
}

void scale_inputs(Hdf5Samples& set, int input, const Options& settings) {
  const bool given = !settings.reals("mean").empty() && !settings.reals("deviation").empty();
  // Stored statistics describe the stored values, so transformed ones are measured again.
  const bool outdated = settings.text("input_transform") != "none" && !set.fact("mean").empty();
  // Files with boxes, such as ExtremeWeather's, come without statistics.
  const bool by_default = box_tensor(set) >= 0 && settings.boolean("normalise") &&
                          !settings.given("estimate_statistics") && set.fact("mean").empty();
  if ((settings.boolean("estimate_statistics") || by_default || outdated) && !given)
    estimate_statistics(set, input, settings);
  for (const char* key : {"mean", "deviation"})
    if (!settings.reals(key).empty() || !set.fact(key).empty()) return;
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(input)];
  if (!settings.boolean("normalise") || spec.dtype == Dtype::u8) return;
  if (const std::string note = range_note(set, input); !note.empty()) return set.note(note);
  const auto scale = far_scale(set, input, channels_of(spec.shape, spatial_axes_of(settings)));
  if (!scale) return;
  const std::string cure = scale->mean.size() > kMostNamed
                               ? "set data.estimate_statistics to true, or convert the file with `lockstep "
                                 "data import hdf5`, which stores the mean and standard deviation"
                               : fmt::format("set data.mean to {} and data.deviation to {}",
                                             list_of(scale->mean), list_of(scale->deviation));
  set.note(
      fmt::format("'{}' is not normalised, and its values are far from unit scale: {}", spec.name, cure));
}

void scale_targets(Hdf5Samples& set, int input, int target, const Options& settings) {
  const bool wanted = settings.given(kNormaliseTarget) ? settings.boolean(kNormaliseTarget)
                                                       : !set.fact(kNormaliseTarget).empty();
  if (!settings.boolean("normalise")) return;
  if (!wanted) set.state(kNormaliseTarget, "");
  if (!set.fact("target_mean").empty()) return;
  const auto shape_of = [&](int tensor) { return set.sample()[static_cast<std::size_t>(tensor)].shape; };
  const std::int64_t channels =
      target_channels_of(shape_of(target), shape_of(input), spatial_axes_of(settings));
  const auto scale =
      wanted ? measure(set, target, kMeasured, true, channels) : far_scale(set, target, channels);
  if (!scale || (!wanted && settings.given(kNormaliseTarget))) return;
  const std::string& name = set.sample()[static_cast<std::size_t>(target)].name;
  if (!wanted) {
    return set.note(fmt::format(
        "the targets '{}' are far from unit scale (mean {}, standard deviation {}), which hurts convergence: "
        "set data.normalise_target to true; errors and predictions stay in the original units",
        name, list_of(scale->mean), list_of(scale->deviation)));
  }
  set.state(kNormaliseTarget, "1");
  set.state("target_mean", fmt::format("{}", fmt::join(scale->mean, ", ")));
  set.state("target_deviation", fmt::format("{}", fmt::join(scale->deviation, ", ")));
}

}  // namespace lockstep::data
