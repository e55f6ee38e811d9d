#include "data/schema/tensor_access.h"

#include <algorithm>
#include <charconv>
#include <cmath>
#include <limits>
#include <string_view>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/text.h"
#include "data/elements.h"
#include "data/numbers.h"
#include "data/schema/class_labels.h"
#include "data/schema/scales.h"
#include "data/schema/split_tensors.h"

namespace lockstep::data {
namespace {

std::vector<double> per_channel(const Dataset& dataset, const Options& settings, const char* key,
                                std::int64_t channels, double fallback) {
  auto values = settings.reals(key);
  std::string origin = settings.where(key);
  if (values.empty()) {
    values = stated_numbers(dataset, key);
    origin = fmt::format("'{}' of '{}'", key, dataset.files().front().path);
  }
  if (values.empty()) values.push_back(fallback);
  if (values.size() == 1) values.assign(static_cast<std::size_t>(channels), values.front());
  if (static_cast<std::int64_t>(values.size()) != channels) {
    throw Error(Fault::config,
                fmt::format("{} has {} values for {} channels", origin, values.size(), channels),
                "give one value, or one per channel");
  }
  return values;
}

/// An importer of several fields measures one of them.
void expect_own_mean(const Dataset& dataset, const std::string& name) {
  const std::string measured = dataset.fact("mean_of");
  if (measured.empty() || measured == name) return;
  throw Error(Fault::config,
              fmt::format("the stored mean was computed for '{}', not for '{}'", measured, name),
              fmt::format("set data.estimate_statistics to true, set data.mean and data.deviation, or import "
                          "with --tensors '[field=/{}]'",
                          name));
}

}  // namespace

double input_unit(const Dataset& dataset, const TensorSpec& input) {
  const std::vector<double> stated = numbers_in(dataset.fact(kInputUnit));
  if (!stated.empty()) return stated.front();
  return input.dtype == Dtype::u8 ? 255 : 1;
}

std::vector<double> stated_numbers(const Dataset& dataset, const std::string& key) {
  const std::string text = dataset.fact(key);
  auto numbers = numbers_in(text);
  if (!numbers.empty() || text.empty()) return numbers;
  throw Error(Fault::data,
              fmt::format("the attribute '{}' of '{}' is '{}', not numbers", key,
                          dataset.files().front().path, excerpt(text)),
              fmt::format("set data.{}, or write the attribute as numbers, one per channel", key));
}

std::int64_t ignored_label(const Dataset& dataset, const Options& settings) {
  std::int64_t label = ignored_class(settings.integer("first_label"), settings.integer("ignore_label"));
  const std::string found = dataset.fact("ignore_label");
  if (!settings.given("ignore_label")) std::from_chars(found.data(), found.data() + found.size(), label);
  return label;
}

std::int64_t classes_of(const Dataset& dataset, const Options& settings) {
  const std::int64_t given = settings.integer("classes");
  const std::int64_t classes = given > 0 ? given : dataset.classes();
  if (classes <= std::numeric_limits<std::int32_t>::max()) return classes;
  throw Error(Fault::data,
              fmt::format("'{}' declares {} classes, too many for 32-bit labels",
                          dataset.files().front().path, classes),
              "set data.classes, or import the data again");
}

int tensor_index(const Dataset& dataset, const std::string& name) {
  const auto tensors = dataset.sample();
  const auto found = std::ranges::find(tensors, name, &TensorSpec::name);
  return found == tensors.end() ? -1 : static_cast<int>(found - tensors.begin());
}

int choose_tensor(const Dataset& dataset, const std::string& given, const std::string& where,
                  std::span<const char* const> candidates) {
  std::vector<std::string> names;
  for (const auto& tensor : dataset.sample()) names.push_back(tensor.name);
  const int index = find_named(names, given, candidates);
  if (index >= 0 || given.empty()) return index;
  std::ranges::transform(dataset.sample(), names.begin(), &TensorSpec::text);
  throw Error(Fault::config, fmt::format("{}: the dataset has no tensor '{}'", where, given),
              fmt::format("choose one of: {}", fmt::join(names, ", ")));
}

Normalisation normalisation_of(const Dataset& dataset, const Options& settings, const std::string& name,
                               std::int64_t channels, double unit) {
  Normalisation normalisation;
  const bool shift = settings.boolean("normalise");
  if (shift && settings.reals("mean").empty()) expect_own_mean(dataset, name);
  const auto mean = shift ? per_channel(dataset, settings, "mean", channels, 0)
                          : std::vector<double>(static_cast<std::size_t>(channels), 0);
  const auto deviation = shift ? per_channel(dataset, settings, "deviation", channels, 1)
                               : std::vector<double>(static_cast<std::size_t>(channels), 1);
  for (std::size_t channel = 0; channel < mean.size(); ++channel) {
    if (!(deviation[channel] > 0) || !std::isfinite(deviation[channel])) {
      throw Error(Fault::config,
                  fmt::format("standard deviation of channel {} is {}, but must be positive and finite",
                              channel, deviation[channel]),
                  "set data.deviation, or import the data again");
    }
    if (!std::isfinite(mean[channel])) {
      throw Error(Fault::config, fmt::format("mean of channel {} is {}", channel, mean[channel]),
                  "set data.mean, or import the data again");
    }
    if (unit > 1 && mean[channel] > 1) {
      throw Error(
          Fault::config,
          fmt::format("mean of channel {} is {}, but 8-bit images are scaled to [0, 1] before normalisation",
                      channel, mean[channel]),
          fmt::format("did you mean {:.3g}? divide the mean and the standard deviation by 255",
                      mean[channel] / unit));
    }
    normalisation.scale.push_back(static_cast<float>(1 / (unit * deviation[channel])));
    normalisation.offset.push_back(static_cast<float>(-mean[channel] / deviation[channel]));
    normalisation.mean.push_back(unit * mean[channel]);
    normalisation.deviation.push_back(unit * deviation[channel]);
  }
  return normalisation;
}

void read_tensor(const Dataset& dataset, int tensor, std::span<const std::int64_t> indices,
                 std::vector<std::byte>& into) {
  const auto which = static_cast<std::size_t>(tensor);
  SampleBuffers buffers{std::vector<std::byte*>(dataset.sample().size(), nullptr)};
  into.resize(std::max(into.size(), dataset.sample()[which].bytes() * indices.size()));
  buffers.tensors[which] = into.data();
  dataset.read(indices, buffers);
}

std::vector<std::string> names_of_classes(const Dataset& samples, std::int64_t classes) {
  std::vector<std::string> names = list_items(samples.fact("class_names"), '\n');
  if (std::ssize(names) > classes) names.resize(static_cast<std::size_t>(std::max<std::int64_t>(0, classes)));
  const std::string first = samples.fact("first_label");
  std::int64_t number = 0;
  std::from_chars(first.data(), first.data() + first.size(), number);
  for (number += std::ssize(names); std::ssize(names) < classes; ++number)
    names.push_back("class " + std::to_string(number));
  return names;
}

}  // namespace lockstep::data
