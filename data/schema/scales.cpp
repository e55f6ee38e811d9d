#include "data/schema/scales.h"

#include <algorithm>
#include <cmath>
#include <cstdlib>
#include <numeric>
#include <optional>
#include <set>
#include <vector>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/random.h"
#include "data/name_words.h"
#include "data/numbers.h"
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

constexpr std::int64_t kMeasuredVectors = 1024;    ///< each has only one value per column
constexpr std::int64_t kCompleteBytes = 64 << 20;  ///< every rank reads them at start-up
constexpr double kLargestFloat = 1e37;             ///< leaves f32 room for outliers

constexpr std::size_t kMostNamed = 8;  ///< channels whose numbers a note tells

struct Scale {
  std::vector<double> mean, deviation, variance;  ///< per channel
  std::int64_t samples = 0;
  std::string note;
};

bool is_automatic(const Options& settings) { return settings.text(kStatisticsRule) != "plain"; }
bool is_complete(const Options& settings) { return settings.text(kStatisticsRule) == "auto"; }

/// Of up to `most` samples, the first ones or spread over the set; none where numbers are infinite. Spread
/// samples are evenly spaced. With a `run`, they come in runs of that length at random offsets, so that data
/// with a period is not always sampled in one phase.
std::optional<Scale> measure(const Dataset& set, int tensor, std::int64_t most, bool spread,
                             std::int64_t channels, std::int64_t run = 0, bool scales_noise = true) {
  TensorSpec spec = set.sample()[static_cast<std::size_t>(tensor)];
  const auto bytes = static_cast<std::int64_t>(std::max<std::size_t>(1, spec.bytes()));
  if (spread) most = std::max(most, kNumbers / std::max<std::int64_t>(1, spec.shape.count()));
  const std::int64_t count =
      std::min({most, set.size(), set.scan_limit(), std::max<std::int64_t>(1, kMostBytes / bytes)});
  spec.missing = true;  // NaN that no attribute names is refused when it is fed
  ChannelStatistics statistics(spec, static_cast<std::size_t>(channels));
  std::vector<std::byte> stored;
  const std::int64_t block = count == set.size() ? 1 + kNumbers / bytes : 1;
  for (std::int64_t i = 0; i < count; i += block) {
    std::vector<std::int64_t> sample(static_cast<std::size_t>(std::min(block, count - i)));
    std::iota(sample.begin(), sample.end(), spread && block == 1 ? i * set.size() / count : i);
    if (run > 0 && block == 1) {
      const std::int64_t first = i - i % run, length = std::min(run, count - first);
      const std::int64_t begin = first * set.size() / count, end = (first + length) * set.size() / count;
      const std::uint64_t offset = RandomSource(0, "statistics", static_cast<std::uint64_t>(first))
                                       .below(0, static_cast<std::uint64_t>(end - begin - length + 1));
      sample[0] = begin + static_cast<std::int64_t>(offset) + i % run;
    }
    read_tensor(set, tensor, sample, stored);
    if (!statistics.add(stored.data(), std::ssize(sample))) return {};
  }
  return Scale{statistics.mean(), statistics.deviation(scales_noise), statistics.variance(), count,
               scales_noise ? "" : statistics.noise_note()};
}

/// The statistics for normalisation. Every rank measures them, so they must not need thousands of files.
std::optional<Scale> estimate(const Dataset& set, int tensor, std::int64_t channels,
                              const Options& settings) {
  constexpr std::size_t kManyFiles = 256;
  if (!is_automatic(settings)) return measure(set, tensor, kMeasured, true, channels);
  const bool is_vector = has_columns(set.sample()[static_cast<std::size_t>(tensor)]);
  const std::int64_t run = is_vector && set.files().size() > kManyFiles ? kMeasured : 1;
  const auto bytes = static_cast<std::int64_t>(set.sample()[static_cast<std::size_t>(tensor)].bytes());
  const bool reads_all =
      is_complete(settings) && set.files().size() <= kManyFiles && set.size() * bytes <= kCompleteBytes;
  const std::int64_t sampled = is_vector ? kMeasuredVectors : kMeasured;
  return measure(set, tensor, reads_all ? set.size() : sampled, true, channels, run, !is_complete(settings));
}

bool exceeds_f32(const Scale& scale) { return std::hypot(scale.mean[0], scale.deviation[0]) > kLargestFloat; }

/// Whether one column of a vector swamps the others, by its spread or by its size.
bool has_unequal_columns(const Dataset& set, int tensor) {
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(tensor)];
  const auto scale = has_columns(spec) ? measure(set, tensor, kMeasured, false, spec.shape[0]) : std::nullopt;
  if (!scale) return false;
  std::vector<double> squares = scale->variance;
  for (std::size_t i = 0; i < squares.size(); ++i) squares[i] += scale->mean[i] * scale->mean[i];
  return swamping_channel(scale->variance) >= 0 || swamping_channel(squares) >= 0;
}

bool is_far(const Scale& scale) {
  for (std::size_t i = 0; i < scale.mean.size(); ++i) {
    const double size = std::hypot(scale.mean[i], scale.deviation[i]);
    if (size == 0 && scale.mean.size() > 1) continue;  // an unused channel has no scale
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
  const auto shown = std::span(numbers).first(std::min(kMostNamed, numbers.size()));
  return fmt::format("[{:.8g}{}]", fmt::join(shown, ", "), shown.size() < numbers.size() ? ", ..." : "");
}

std::string fact_of(const std::vector<double>& numbers) {
  return fmt::format("{}", fmt::join(numbers, ", "));
}

int spatial_axes_of(const Options& settings) { return static_cast<int>(settings.integer("spatial_axes")); }

std::int64_t input_channels(const TensorSpec& spec, const Options& settings) {
  return is_automatic(settings) && has_columns(spec) ? spec.shape[0]
                                                     : channels_of(spec.shape, spatial_axes_of(settings));
}

void estimate_statistics(Hdf5Samples& set, int input, const Options& settings) {
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(input)];
  const auto scale = estimate(set, input, input_channels(spec, settings), settings);
  if (!scale)
    throw Error(Fault::data, fmt::format("cannot estimate the mean of '{}', which contains Inf", spec.name),
                "replace the infinite values, or set data.mean and data.deviation");
  set.state("mean", fact_of(scale->mean));
  set.state("deviation", fact_of(scale->deviation));
  set.state("mean_of", "");
  set.note(scale->note);
  set.state(kStatisticsSource, fmt::format("estimated from {} samples", scale->samples));
}

/// Returns the attributes that look like statistics, but are not those of the format.
std::vector<std::string> near_misses(const SplitPart& part, const StoredTensor& input) {
  std::vector<std::string> found;
  for (const std::string& object : std::set<std::string>{"/", part.group, input.path}) {
    if (object.empty()) continue;
    for (const std::string& key : part.file.attributes(object)) {
      const bool is_read = object != input.path && (key == "mean" || key == "deviation" || key == "mean_of" ||
                                                    key.starts_with("target_"));
      if (!is_read &&
          has_word(key, {"mean", "means", "std", "stds", "stdev", "stddev", "deviation", "variance"}))
        found.push_back(key);
    }
  }
  return found;
}

/// Compares the attribute `mean` of another program's file with the data. It may only be a record of a
/// standardisation that has been done. If it does describe the data, so may an attribute `std`.
void check_stored_mean(Hdf5Samples& set, int input, const Options& settings) {
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(input)];
  const std::vector<double> mean = stated_numbers(set, "mean");
  const bool fits = mean.size() == 1 || std::ssize(mean) == input_channels(spec, settings);
  if (!fits || spec.dtype == Dtype::u8 || !set.fact("mean_of").empty()) return;
  const auto scale = measure(set, input, kFirstSeen, true, std::ssize(mean));
  if (!scale) return;
  const std::vector<double> deviation = numbers_in(set.fact("deviation")),
                            other = numbers_in(set.fact("std"));
  bool is_off = false, is_std = deviation.empty() && other.size() == mean.size();
  for (std::size_t i = 0; i < mean.size(); ++i) {
    const double spread = scale->deviation[i];
    const double stated = deviation.empty() ? 0 : deviation[i % deviation.size()];
    is_off = is_off || std::abs(mean[i] - scale->mean[i]) > kLargest * std::max({1.0, spread, stated});
    is_std = is_std && other[i] < kLargest * spread && spread < kLargest * other[i];
  }
  if (is_off && !is_far(*scale)) {
    set.note(
        fmt::format("the attribute 'mean' is {}, but '{}' is at unit scale already, with a mean of {}: the "
                    "stored statistics are not applied; to apply them, set data.statistics to plain",
                    list_of(mean), spec.name, list_of(scale->mean)));
    set.state("mean", "");
    set.state("deviation", "");
  } else if (is_std) {
    set.state("deviation", fact_of(other));
    set.state(kStatisticsSource, "from the attributes 'mean' and 'std'");
  }
}

void check_attributes(Hdf5Samples& set, int input, const Options& settings) {
  if (!set.fact("format").empty()) return;  // an importer has written them
  check_stored_mean(set, input, settings);
  const SplitPart& part = set.first_part();
  std::vector<std::string> unread = near_misses(part, part.tensors[static_cast<std::size_t>(input)]);
  if (!set.fact(kStatisticsSource).empty()) std::erase(unread, "std");
  if (unread.empty()) return;
  set.note(
      fmt::format("not applying the attribute(s) '{}': only 'mean' and 'deviation' of a split or of the "
                  "file are read; to use other values, set data.mean and data.deviation",
                  fmt::join(unread, "', '")));
}

/// Whether the input cannot be learned from with the statistics that it has.
bool needs_estimate(const Dataset& set, int input) {
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(input)];
  const std::size_t stated =
      std::max(numbers_in(set.fact("mean")).size(), numbers_in(set.fact("deviation")).size());
  const bool may_need = has_columns(spec) || (spec.dtype == Dtype::f64 && stated == 0);
  if (!may_need || stated > 1 || !set.fact("table").empty() || !range_note(set, input).empty()) return false;
  const auto scale = measure(set, input, kFirstSeen, false, 1);
  if (!scale) return false;
  if (!has_columns(spec)) return exceeds_f32(*scale);
  return (stated == 0 && is_far(*scale)) || has_unequal_columns(set, input);
}

/// Whether the stored statistics describe other values than those that the model gets.
bool are_outdated(const Dataset& set, const TensorSpec& spec, const Options& settings) {
  if (!set.fact(kStatisticsOfAShard).empty()) return true;
  if (set.fact("mean").empty()) return false;
  const std::int64_t stated = std::ssize(numbers_in(set.fact("mean")));
  const bool is_reshaped = stated > 1 && stated == spec.shape.count() && spec.shape.rank() > 1 &&
                           stated != channels_of(spec.shape, spatial_axes_of(settings));
  // An import does not know that samples with two axes are signals.
  const bool is_pooled = is_complete(settings) && stated == 1 && !set.fact("mean_of").empty() &&
                         spatial_axes_of(settings) == 1 && channels_of(spec.shape, 1) > 1;
  return is_reshaped || is_pooled || settings.text("input_transform") != "none";
}

/// A vector beside a signal of its length is a signal too.
std::int64_t target_channels(const TensorSpec& target, const TensorSpec& input, const Options& settings) {
  const Shape space = spatial_shape(input.shape, spatial_axes_of(settings));
  const bool is_signal = space.rank() == 1 && target.shape.count() % std::max<std::int64_t>(1, space[0]) == 0;
  if (is_automatic(settings) && has_columns(target) && !is_signal) return target.shape[0];
  return target_channels_of(target.shape, input.shape, spatial_axes_of(settings));
}

/// Applies data.target_mean and data.target_deviation. Returns false if they are not set.
bool take_given_target_scale(Hdf5Samples& set, std::int64_t channels, const Options& settings) {
  if (settings.reals("target_mean").empty() && settings.reals("target_deviation").empty()) return false;
  if (!set.fact("target_mean").empty() && set.fact(kNormaliseTarget).empty())
    throw Error(Fault::config, "the stored targets are standardised already",
                "remove data.target_mean and data.target_deviation");
  for (const auto& [key, fallback] : {std::pair("target_mean", 0.0), std::pair("target_deviation", 1.0)}) {
    std::vector<double> values = settings.reals(key);
    if (values.size() < 2)
      values.assign(static_cast<std::size_t>(channels), values.empty() ? fallback : values[0]);
    if (std::ssize(values) != channels || (fallback > 0 && !(std::ranges::min(values) > 0)))
      throw Error(Fault::config,
                  fmt::format("{} does not fit targets of {} channel(s)", settings.where(key), channels),
                  "give one value, or one per channel; a standard deviation must be positive");
    set.state(key, fact_of(values));
  }
  set.state(kNormaliseTarget, "1");
  return true;
}

double largest_training_input(const Dataset& trained, int input, const Options& settings) {
  if (const std::string stored = trained.fact(kLargestInput); !stored.empty())
    return std::strtod(stored.c_str(), nullptr);
  if (const Glimpse glimpse = glimpse_of(trained, input); glimpse.samples > 0) return glimpse.most;
  // An earlier release has stored only the type and the statistics.
  if (trained.sample()[static_cast<std::size_t>(input)].dtype == Dtype::u8) return 255;
  for (const char* key : {"mean", "deviation"}) {
    const std::vector<double> given = settings.reals(key);
    for (const double each : given.empty() ? stated_numbers(trained, key) : given)
      if (each > 1) return 255;
  }
  return 1;
}

}  // namespace

bool is_regression_target(const TensorSpec& tensor) {
  return (tensor.dtype == Dtype::f32 || tensor.dtype == Dtype::f64) && is_target_name(tensor.name) &&
         !tensor.boxes;
}

void scale_inputs(Hdf5Samples& set, int input, const Options& settings) {
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(input)];
  const bool given = !settings.reals("mean").empty() && !settings.reals("deviation").empty();
  const bool wanted = settings.boolean("estimate_statistics") || are_outdated(set, spec, settings);
  const bool checks = is_automatic(settings) && settings.boolean("normalise") && !wanted &&
                      settings.reals("mean").empty() && settings.reals("deviation").empty();
  if (checks) check_attributes(set, input, settings);
  // Files with boxes, such as ExtremeWeather's, come without statistics.
  const bool has_boxes = box_tensor(set) >= 0 && settings.boolean("normalise") && set.fact("mean").empty();
  const bool by_default =
      !settings.given("estimate_statistics") && (has_boxes || (checks && needs_estimate(set, input)));
  if ((wanted || by_default) && !given) estimate_statistics(set, input, settings);
  for (const char* key : {"mean", "deviation"})
    if (!settings.reals(key).empty() || !set.fact(key).empty()) return;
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
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(target)];
  const std::int64_t channels =
      target_channels(spec, set.sample()[static_cast<std::size_t>(input)], settings);
  if (const auto first = spec.dtype == Dtype::f64 ? measure(set, target, 1, false, 1) : std::nullopt;
      first && exceeds_f32(*first))
    throw Error(
        Fault::data,
        fmt::format("the targets '{}' have values such as {:.3g}, beyond the range of f32 predictions",
                    spec.name, first->mean[0]),
        "store them in a larger unit, or store their logarithm");
  if ((wanted || !settings.given(kNormaliseTarget)) && take_given_target_scale(set, channels, settings))
    return;
  if (!wanted) set.state(kNormaliseTarget, "");
  if (!set.fact("target_mean").empty()) return;
  const auto scale = wanted ? estimate(set, target, channels, settings) : far_scale(set, target, channels);
  if (!scale || (!wanted && settings.given(kNormaliseTarget))) return;
  if (!wanted) {
    return set.note(fmt::format(
        "the targets '{}' are far from unit scale (mean {}, standard deviation {}), which hurts convergence: "
        "set data.normalise_target to true; errors and predictions stay in the original units",
        spec.name, list_of(scale->mean), list_of(scale->deviation)));
  }
  set.state(kNormaliseTarget, "1");
  set.note(scale->note);
  set.state("target_mean", fact_of(scale->mean));
  set.state("target_deviation", fact_of(scale->deviation));
}

double factor_to_training(Dtype dtype, double largest, const Dataset& trained, int input,
                          const Options& settings) {
  constexpr double kBetween = 16;  // the geometric mean of 1 and 255
  const Dtype learned = trained.sample()[static_cast<std::size_t>(input)].dtype;
  if ((dtype == Dtype::u8) == (learned == Dtype::u8) || !(is_float(dtype) || is_float(learned))) return 1;
  const double known = largest_training_input(trained, input, settings);
  if (learned == Dtype::u8) return largest <= 1 && known > kBetween ? 255 : 1;
  return largest > kBetween && known < kBetween ? 1.0 / 255 : 1;
}

void match_input_unit(Hdf5Samples& set, int input, const Dataset& trained, const Options& settings) {
  const TensorSpec& spec = set.sample()[static_cast<std::size_t>(input)];
  int learned = tensor_index(trained, spec.name);
  if (learned < 0) learned = choose_tensor(trained, "", "", input_names());
  if (learned < 0) return;
  const Dtype dtype = trained.sample()[static_cast<std::size_t>(learned)].dtype;
  if ((spec.dtype == Dtype::u8) == (dtype == Dtype::u8)) return;
  const double factor =
      factor_to_training(spec.dtype, glimpse_of(set, input).most, trained, learned, settings);
  const double unit = std::round((dtype == Dtype::u8 ? 255 : 1) / factor);
  set.state(kInputUnit, fact_of({unit}));
  set.note(fmt::format("'{}' of '{}' is {}, but the training data is {}: to match it, the values are {}",
                       spec.name, set.files().front().path, name_of(spec.dtype), name_of(dtype),
                       unit == 1 ? "not divided by 255" : "divided by 255"));
}

}  // namespace lockstep::data
