#include "data/loader/read_summary.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <numeric>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/excerpt.h"
#include "data/image/image_tree.h"
#include "data/loader/assemble.h"
#include "data/numbers.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/layout.h"
#include "data/schema/scales.h"
#include "data/schema/statistics.h"
#include "data/schema/tensor_access.h"
#include "data/table/schema.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

/// A split is far from another if a mean differs by this many standard deviations, or the spread by this
/// factor.
constexpr double kFarApart = 5;
constexpr std::size_t kListedValues = 4;

std::string some_numbers(std::vector<double> numbers, double fallback) {
  if (numbers.empty()) numbers = {fallback};
  if (numbers.size() == 1) return fmt::format("{:.4g}", numbers[0]);
  const auto shown = std::span(numbers).first(std::min(kListedValues, numbers.size()));
  return fmt::format("[{:.4g}{}]", fmt::join(shown, ", "), shown.size() < numbers.size() ? ", ..." : "");
}

double mean_of_channels(const std::vector<double>& values) {
  return std::accumulate(values.begin(), values.end(), 0.0) / static_cast<double>(values.size());
}

/// A tensor of one split, with a glimpse of its values.
struct SeenTensor {
  SeenTensor(const Dataset& dataset, int tensor, const Options& settings)
      : set(dataset), spec(dataset.sample()[static_cast<std::size_t>(tensor)]) {
    channels = columns_or_channels(spec, settings);
    values = glimpse_of(dataset, tensor, channels);
  }

  /// Converts the means and variances into those that the model gets. The range stays that of the stored
  /// values.
  void normalise(const Options& settings) {
    const Normalisation how = normalisation_of(set, settings, spec.name, channels, input_unit(set, spec));
    for (std::size_t i = 0; i < values.mean.size(); ++i) {
      values.mean[i] = (values.mean[i] - how.mean[i]) / how.deviation[i];
      values.variance[i] = values.variance[i] / how.deviation[i] / how.deviation[i];
    }
  }

  [[nodiscard]] double mean() const { return mean_of_channels(values.mean); }
  [[nodiscard]] double deviation() const {
    const double all = mean();
    std::vector<double> squares = values.variance;
    for (std::size_t i = 0; i < squares.size(); ++i)
      squares[i] += (values.mean[i] - all) * (values.mean[i] - all);
    return std::sqrt(mean_of_channels(squares));
  }

  [[nodiscard]] std::string text(const SummaryOptions& options) const {
    const auto imported = options.origins.find(spec.name);
    std::string origin =
        imported != options.origins.end() ? imported->second : set.fact(kOriginPrefix + spec.name);
    if (origin.empty()) origin = "'" + spec.name + "'";
    std::string line = fmt::format("{}, {} {}", origin, name_of(spec.dtype), spec.shape.text());
    if (values.samples == 0) return line;
    line += fmt::format(", {:.4g} to {:.4g}", values.least, values.most);
    return line + (values.samples < set.size() ? fmt::format(" in {} samples", values.samples) : "");
  }

  const Dataset& set;
  const TensorSpec& spec;
  std::int64_t channels = 1;
  Glimpse values;
};

int target_tensor(const Dataset& set, int input, const Options& settings) {
  if (set.sample().size() == 2) return 1 - input;
  if (settings.integer("downsample") > 1) return input;
  const int named = choose_tensor(set, settings.text("target"), settings.where("target"), target_names());
  return named < 0 ? std::max(box_tensor(set), input) : named;
}

std::string table_columns(const Dataset& set) {
  if (set.fact("table").empty()) return {};
  std::vector<std::string> names;
  for (const TableColumn& column : TableSchema::from_text(set.fact("table"), set.files().front().path).inputs)
    names.push_back(excerpt(column.name));
  // Columns that leak the target tend to come last.
  constexpr std::ptrdiff_t kAtEachEnd = 8;
  if (std::ssize(names) > 2 * kAtEachEnd + 1)
    *names.erase(names.begin() + kAtEachEnd, names.end() - kAtEachEnd - 1) = "...";
  return fmt::format("; from the columns {}", fmt::join(names, ", "));
}

std::string target_meaning(const Dataset& set, const LoaderSpec& spec) {
  if (spec.classes == 0 && spec.target_scale.empty()) return "regression, not normalised";
  if (spec.classes == 0)
    return fmt::format("regression, standardised with mean {} and standard deviation {}",
                       some_numbers(spec.target_offset, 0), some_numbers(spec.target_scale, 1));
  std::string text =
      fmt::format("{}{} class{}", spec.boxes ? "boxes of " : "", spec.classes, spec.classes == 1 ? "" : "es");
  if (set.fact("class_names").empty()) return text;
  std::vector<std::string> names = names_of_classes(set, spec.classes);
  for (std::string& name : names) name = excerpt(name);
  return text + ": " + abbreviated_list(names, kListedValues);
}

std::string scaling_text(const SeenTensor& input, const Options& settings) {
  std::vector<std::string> steps;
  if (settings.text("input_transform") != "none")
    steps.push_back("the range is after " + settings.text("input_transform"));
  if (input_unit(input.set, input.spec) != 1) steps.emplace_back("divided by 255");
  std::vector<std::string> statistics, sources;
  for (const auto& [key, name] : {std::pair("mean", "mean"), std::pair("deviation", "standard deviation")}) {
    const std::vector<double> given = settings.reals(key);
    if (!settings.boolean("normalise") || (given.empty() && input.set.fact(key).empty())) continue;
    statistics.push_back(
        fmt::format("{} {}", name, some_numbers(given.empty() ? stated_numbers(input.set, key) : given, 0)));
    std::string source = given.empty() ? input.set.fact(kStatisticsSource) : "from the config";
    if (source.empty()) source = "from the attributes of '" + input.set.files().front().path + "'";
    if (sources.empty() || sources.back() != source) sources.push_back(source);
  }
  if (!statistics.empty())
    steps.push_back(fmt::format("{}, {}", fmt::join(statistics, " and "), fmt::join(sources, " and ")));
  if (steps.empty())
    steps.emplace_back(input.set.fact("table").empty() ? "none" : "the import has standardised each column");
  if (!input.values.mean.empty())
    steps.push_back(fmt::format("the model gets {:.2g} +/- {:.2g}", input.mean(), input.deviation()));
  return fmt::format("{}", fmt::join(steps, "; "));
}

std::string scale_warning(const SeenTensor& input, const Options& settings) {
  constexpr const char* kCure = "set data.estimate_statistics to true";
  constexpr double kFarFromUnit = 30;
  const Glimpse& values = input.values;
  if (values.mean.empty() || input.spec.dtype == Dtype::u8 || !input.set.fact("table").empty()) return {};
  // The cure has been applied. A glimpse can still contain a rare value.
  if (settings.text(kStatisticsRule) != "plain" && settings.reals("deviation").empty() &&
      settings.boolean("normalise") && input.set.fact(kStatisticsSource).starts_with("estimated"))
    return {};
  const double size = std::hypot(input.mean(), input.deviation());
  if (size > std::numeric_limits<float>::max())
    return fmt::format("'{}' exceeds the range of f32: {}", input.spec.name, kCure);
  if (const int channel = swamping_channel(values.variance); channel >= 0)
    return fmt::format(
        "{} {} of '{}' swamps the others, with a standard deviation of {:.3g} after normalisation: {}",
        input.spec.shape.rank() == 1 ? "column" : "channel", channel, input.spec.name,
        std::sqrt(values.variance[static_cast<std::size_t>(channel)]), kCure);
  const bool has_mean = !settings.reals("mean").empty() || !input.set.fact("mean").empty();
  if (size < kFarFromUnit || !has_mean || !settings.boolean("normalise")) return {};
  return fmt::format(
      "'{}' is {:.3g} +/- {:.3g} after normalisation, so the statistics do not describe it: {}",
      input.spec.name, input.mean(), input.deviation(), kCure);
}

/// `data` names the samples of `own`. The values are those that the model gets.
std::string split_warning(const SeenTensor& own, const SeenTensor& trained, const char* data = "evaluation") {
  if (own.values.mean.empty() || own.values.mean.size() != trained.values.mean.size()) return {};
  const auto text = [&](const std::string& part, double mean, double deviation, double known, double spread) {
    return fmt::format(
        "{}'{}' is {:.3g} +/- {:.3g} in the {} data, but {:.3g} +/- {:.3g} in the training "
        "data: check that both have the same units and preprocessing",
        part, own.spec.name, mean, deviation, data, known, spread);
  };
  const double narrow = std::min(own.deviation(), trained.deviation()),
               wide = std::max(own.deviation(), trained.deviation());
  constexpr std::int64_t kFewestValues = 16;  // for a standard deviation that means anything
  const std::int64_t values = std::min(own.values.samples, trained.values.samples) * own.spec.shape.count();
  const bool is_sparse = values / own.channels < kFewestValues;
  for (std::size_t i = 0; i < own.values.mean.size(); ++i) {
    const double deviation = std::sqrt(own.values.variance[i]),
                 spread = std::sqrt(trained.values.variance[i]);
    const double distance = std::abs(own.values.mean[i] - trained.values.mean[i]);
    const double usual = is_sparse ? 2 * std::max(1.0, spread) : spread;
    if (spread > 0 && trained.values.samples * own.spec.shape.count() / own.channels >= kFewestValues &&
        distance > kFarApart * std::max(deviation, usual))
      return text(own.channels == 1
                      ? ""
                      : fmt::format("{} {} of ", own.spec.shape.rank() == 1 ? "column" : "channel", i),
                  own.values.mean[i], deviation, trained.values.mean[i], spread);
  }
  if (values < kFewestValues || narrow == 0 || wide <= kFarApart * narrow) return {};
  return text("", own.mean(), own.deviation(), trained.mean(), trained.deviation());
}

}  // namespace

std::int64_t columns_or_channels(const TensorSpec& tensor, const Options& settings) {
  return tensor.shape.rank() == 1
             ? tensor.shape[0]
             : channels_of(tensor.shape, static_cast<int>(settings.integer("spatial_axes")));
}

ReadSummary summarise_inputs(const Dataset& asked, const Options& settings, const SummaryOptions& options) {
  SeenTensor input(asked, make_assembler(asked, settings, {.train = false})->input_tensor(), settings);
  SeenTensor trained = input;
  trained.values = {.samples = std::numeric_limits<int>::max(),
                    .mean = numbers_in(asked.fact("input_mean")),
                    .variance = numbers_in(asked.fact("input_variance"))};
  if (trained.values.mean.size() != input.values.mean.size() ||
      trained.values.variance.size() != input.values.mean.size())
    trained.values = {};
  input.normalise(settings);
  trained.normalise(settings);
  ReadSummary summary{
      {fmt::format("{:<{}}{}", "input", options.width, input.text(options) + table_columns(asked)),
       fmt::format("{:<{}}{}", "scaling", options.width, scaling_text(input, settings))},
      {split_warning(input, trained, "new")}};
  std::erase(summary.warnings, "");
  return summary;
}

ReadSummary summarise_reading(const Dataset& trained, const Options& settings,
                              const SummaryOptions& options) {
  ReadSummary summary;
  const auto add = [&](const char* label, const std::string& text) {
    summary.lines.push_back(fmt::format("{:<{}}{}", label, options.width, text));
  };
  const auto assembler = make_assembler(trained, settings, {.train = false});
  const LoaderSpec spec = assembler->spec();
  const int index = assembler->input_tensor();
  if (index < 0) {
    const SeenTensor tokens(trained, tensor_index(trained, "tokens"), settings);
    add("input", fmt::format("{}; a vocabulary of {}, and each token's target is the next",
                             tokens.text(options), spec.classes));
    return summary;
  }
  SeenTensor input(trained, index, settings);
  const SeenTensor target(trained, target_tensor(trained, index, settings), settings);
  input.normalise(settings);
  add("input", input.text(options) + table_columns(trained));
  add("targets", target.text(options) + "; " + target_meaning(trained, spec));
  add("scaling", scaling_text(input, settings));
  if (spec.classes == 1 && !spec.boxes)
    summary.warnings.emplace_back("there is only one class, so there is nothing to learn");
  summary.warnings.push_back(scale_warning(input, settings));
  if (const Dataset* const other = options.evaluated) {
    const int own = make_assembler(*other, settings, {.train = false})->input_tensor();
    SeenTensor evaluated(*other, own, settings);
    evaluated.normalise(settings);
    summary.warnings.push_back(split_warning(evaluated, input));
    if (spec.classes == 0 && target.spec.name != input.spec.name)
      summary.warnings.push_back(
          split_warning({*other, target_tensor(*other, own, settings), settings}, target));
  }
  std::erase(summary.warnings, "");
  return summary;
}

}  // namespace lockstep::data
