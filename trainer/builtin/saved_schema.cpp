#include "trainer/builtin/saved_schema.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <numeric>
#include <utility>
#include <vector>

#include "core/error.h"
#include "core/json_text.h"
#include "core/system/input_file.h"
#include "core/system/log.h"
#include "core/system/output.h"
#include "core/text.h"
#include "data/loader/assemble.h"
#include "data/schema/scales.h"
#include "data/schema/schema_check.h"
#include "data/schema/statistics.h"
#include "job/files/checkpoint_steps.h"
#include "job/files/run_file_names.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/weights/published_normalisation.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {

namespace {

std::string known_file(const std::string& run_directory) { return run_directory + "/" + kSamplesFile; }

/// The run that a checkpoint lies in; empty: none.
std::string run_around(const std::string& place) { return find_enclosing_directory(place, kSamplesFile); }

/// What an exported file says beside its weights; none: it says nothing.
std::optional<data::SampleSchema> told_by_export(const std::string& file) {
  const auto facts = read_export_metadata(file);
  if (facts.empty()) return {};
  const nlohmann::json text{{"tensors", nlohmann::json::array()},
                            {"input", -1},
                            {"samples", 0},
                            {"classes", 0},
                            {"facts", facts},
                            {"file", file}};
  return data::SampleSchema(text.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace), file);
}

/// What weights learned from, by the file itself or by the run that they lie in.
std::optional<data::SampleSchema> learned_by(const std::string& weights) {
  auto told = told_by_export(weights);
  return told ? std::move(told) : read_saved_schema(run_around(weights));
}

/// Settings override what the samples state, where there are `settings`.
InputScale scale_of(const data::Dataset& samples, const Options* settings) {
  const auto numbers = [&](const char* key, double fallback) {
    std::vector<double> found;
    if (settings == nullptr || settings->boolean("normalise")) {
      if (settings != nullptr) found = settings->reals(key);
      if (found.empty()) found = data::stated_numbers(samples, key);
    }
    return found.empty() ? std::vector{fallback} : found;
  };
  return {numbers("mean", 0), numbers("deviation", 1)};
}

/// The same up to a tenth of the deviation: other pictures of one kind differ by as much.
bool are_alike(const InputScale& own, const InputScale& learned) {
  constexpr double kSame = 0.1;
  const std::size_t channels =
      std::max({own.mean.size(), own.deviation.size(), learned.mean.size(), learned.deviation.size()});
  const auto at = [](const std::vector<double>& each, std::size_t i) { return each[i % each.size()]; };
  for (std::size_t i = 0; i < channels; ++i) {
    const double deviation = at(learned.deviation, i), most = kSame * deviation;
    if (std::abs(at(own.mean, i) - at(learned.mean, i)) > most) return false;
    if (std::abs(at(own.deviation, i) - deviation) > most) return false;
  }
  return true;
}

struct LearnedScale {
  InputScale scale;
  bool inherited = false;  ///< it came with pretrained weights and stays with them
};

/// What the inputs of weights were normalised by, as their file, their published config or their run says.
std::optional<LearnedScale> learned_scale(const std::string& weights) {
  if (const auto told = told_by_export(weights))
    return LearnedScale{scale_of(*told, nullptr), told->fact("normalisation") == "weights"};
  if (const auto published = published_normalisation(weights)) return LearnedScale{*published, true};
  try {
    const std::string run = run_around(weights);
    const auto samples = read_saved_schema(run);
    if (!samples) return {};
    const Config config = Config::load(run + "/" + kConfigFile, {}, config_schema());
    const Options settings = config.section("data");
    return LearnedScale{scale_of(*samples, &settings),
                        config.section("init").text("normalisation") == "weights"};
  } catch (const Error&) {  // damaged, or of another version
    return {};
  }
}

/// Follows the adaptation of the first convolution: the average for one channel, otherwise repeated. The
/// statistics of columns, and of the channels of a signal, are never mixed.
InputScale fitted_to(InputScale scale, const data::TensorSpec& input) {
  const auto channels = static_cast<std::size_t>(input.shape.rank() >= 3 ? input.shape[0] : 1);
  for (std::vector<double>* values : {&scale.mean, &scale.deviation}) {
    const std::vector<double> stated = *values;
    if (stated.size() == 1 || (input.shape.rank() > 0 && std::ssize(stated) == input.shape[0])) continue;
    if (data::has_columns(input))
      throw Error(Fault::config,
                  fmt::format("the weights have statistics for {} columns, but '{}' has {}", stated.size(),
                              input.name, input.shape[0]),
                  "set init.normalisation to data");
    values->resize(channels);
    for (std::size_t i = 0; i < channels; ++i) (*values)[i] = stated[i % stated.size()];
    if (channels == 1)
      *values = {std::accumulate(stated.begin(), stated.end(), 0.0) / static_cast<double>(stated.size())};
  }
  return scale;
}

/// Weights without metadata may come from a run that has standardised each column of its vectors.
std::string unknown_statistics(const std::string& weights, const data::Dataset& dataset,
                               const Options& settings) {
  const bool is_open = settings.text(data::kStatisticsRule) == "plain" && settings.boolean("normalise") &&
                       settings.reals("mean").empty() && data::stated_numbers(dataset, "mean").size() < 2;
  if (!is_open || !dataset.fact("table").empty() ||
      !data::has_columns(data::SampleSchema(dataset, settings).input()))
    return {};
  return fmt::format(
      "'{}' does not state its normalisation, so the input columns are not standardised separately; "
      "if Lockstep 0.7 or later has trained it, set data.statistics to auto",
      weights);
}

std::string scale_text(const InputScale& scale) {
  return fmt::format("data.mean=[{:.6g}] and data.deviation=[{:.6g}]", fmt::join(scale.mean, ","),
                     fmt::join(scale.deviation, ","));
}

/// Answers of a model whose targets were normalised stand for other numbers under another mean or deviation.
/// A hundredth of the deviation is less than models tell apart.
std::string other_targets(const std::string& file, const data::Dataset& own, const std::string& place,
                          const data::Dataset& learned) {
  constexpr double kSame = 0.01;
  const auto numbers = [](const data::Dataset& set) {
    return std::pair(data::stated_numbers(set, "target_mean"), data::stated_numbers(set, "target_deviation"));
  };
  const auto [mean, deviation] = numbers(own);
  const auto [known_mean, known_deviation] = numbers(learned);
  bool same = mean.size() == known_mean.size() && deviation.size() == known_deviation.size();
  for (std::size_t i = 0; same && i < std::min(mean.size(), deviation.size()); ++i)
    same = std::abs(mean[i] - known_mean[i]) <= kSame * known_deviation[i] &&
           std::abs(deviation[i] - known_deviation[i]) <= kSame * known_deviation[i];
  if (same) return {};
  return fmt::format(
      "targets of '{}' have mean [{:.6g}] and standard deviation [{:.6g}], but those of '{}' have [{:.6g}] "
      "and [{:.6g}]",
      file, fmt::join(mean, ", "), fmt::join(deviation, ", "), place, fmt::join(known_mean, ", "),
      fmt::join(known_deviation, ", "));
}

}  // namespace

std::string find_enclosing_directory(const std::string& place, const std::string& file) {
  std::error_code unknown;
  std::filesystem::path folder = std::filesystem::absolute(place, unknown).lexically_normal();
  for (int up = 0; up < 4 && folder.has_relative_path(); ++up, folder = folder.parent_path())
    if (std::filesystem::is_regular_file(folder / file, unknown)) return folder.string();
  return "";
}

void write_saved_schema(const std::string& run_directory, const data::SampleSchema& schema) {
  const std::error_code failure = replace_file_durably(known_file(run_directory), schema.to_text());
  if (failure) log::warn("cannot write {}: {}", known_file(run_directory), failure.message());
}

void write_saved_schema(const std::string& run_directory, const data::Dataset& trained,
                        const Options& settings) {
  write_saved_schema(run_directory, data::SampleSchema(trained, settings));
}

std::optional<data::SampleSchema> read_saved_schema(const std::string& run_directory) {
  const std::string file = known_file(run_directory);
  std::error_code unknown;
  if (run_directory.empty() || !std::filesystem::is_regular_file(file, unknown)) return {};
  return data::SampleSchema(read_file(file, {.fault = Fault::data, .what = "the dataset schema"}), file);
}

std::string schema_mismatch(const std::string& place, const data::Dataset& dataset, const Options& settings) {
  try {
    const auto learned = learned_by(place);
    if (!learned || dataset.files().empty()) return {};
    // What is no UTF-8 was changed when the run kept it.
    const data::SampleSchema own(data::SampleSchema(dataset, settings).to_text(), place);
    const auto compare = [&](const char* key, const auto& differ) {
      return differ({dataset.files().front().path, own.fact(key)}, {place, learned->fact(key)});
    };
    std::string difference = compare("class_names", data::classes_mismatch);
    if (difference.empty()) difference = compare("table", data::columns_mismatch);
    if (difference.empty()) difference = compare("sources", data::sources_mismatch);
    if (difference.empty()) difference = compare("tokenizer", data::vocabulary_mismatch);
    return difference.empty() ? other_targets(dataset.files().front().path, own, place, *learned)
                              : difference;
  } catch (const Error&) {  // damaged, or of another version
    return {};
  }
}

std::string ignored_settings(const std::string& place, const Options& settings, bool resumes) {
  std::optional<data::SampleSchema> learned;
  try {
    learned = read_saved_schema(run_around(place));
  } catch (const Error&) {  // damaged, or of another version
    return {};
  }
  if (!learned || learned->is_text() || !learned->fact(data::kLoaderVersion).empty()) return {};
  std::vector<std::string> overrides;
  if (learned->input().shape.rank() == 4 && settings.text("layout") == "channels_last")
    overrides.emplace_back("data.layout=channels_first");
  if (settings.integer("downsample") > 1) {
    if (settings.integer("size") > 0) overrides.emplace_back("data.size=0");
    if (resumes && settings.text("crop") != "none") overrides.emplace_back("data.crop=none");
    if (resumes && settings.boolean("flip")) overrides.emplace_back("data.flip=false");
    if (resumes && settings.integer("cutout") > 0) overrides.emplace_back("data.cutout=0");
  }
  if (overrides.empty()) return {};
  return fmt::format(
      "'{}' was trained by an earlier release, which ignored data settings that now apply: its inputs need "
      "--set {}",
      place, fmt::join(overrides, " --set "));
}

std::string normalisation_mismatch(const std::string& weights, const data::Dataset& dataset,
                                   const Options& settings) {
  try {
    const auto learned = learned_scale(weights);
    if (dataset.files().empty()) return {};
    if (!learned) return unknown_statistics(weights, dataset, settings);
    const InputScale own = scale_of(dataset, &settings);
    if (are_alike(own, learned->scale)) return {};
    const data::SampleSchema samples(dataset, settings);
    const InputScale wanted = fitted_to(learned->scale, samples.input());
    if (are_alike(own, wanted)) return {};
    return fmt::format(
        "inputs of '{}' are normalised with mean [{:.6g}] and standard deviation [{:.6g}], but '{}' was "
        "trained with {}: set these values to match its training",
        dataset.files().front().path, fmt::join(own.mean, ","), fmt::join(own.deviation, ","), weights,
        scale_text(wanted));
  } catch (const Error&) {  // damaged, or of another version
    return {};
  }
}

Config with_normalisation_of(const Config& config, const std::string& weights, const std::string& run) {
  const Options settings = config.section("data");
  const std::string source =
      config.section("init").used_if(!weights.empty(), "init.weights is not set").text("normalisation");
  const bool chosen = !settings.boolean("normalise") || !settings.reals("mean").empty() ||
                      !settings.reals("deviation").empty();
  if (weights.empty() || chosen || source == "data") return config;
  if (settings.texts("files").empty()) return config;  // a model with its own dataset normalises it itself
  const bool required = source == "weights";
  const auto learned = learned_scale(weights);
  if (!learned && required)
    throw Error(Fault::config,
                "init.normalisation is 'weights', but no normalisation is stored with '" + weights + "'",
                "check the path, or set data.mean and data.deviation");
  if (!learned || (!required && !learned->inherited)) return config;
  auto samples = read_saved_schema(run);
  if (!samples)
    samples.emplace(*(evaluates(config) ? open_evaluation_set(config) : open_dataset(config)), settings);
  // Only 8-bit images have a known range. Floats may be normalised already: normalisation_mismatch() reports
  // them.
  if (samples->is_text() || (!required && samples->input().dtype != Dtype::u8)) return config;
  const InputScale scale = fitted_to(learned->scale, samples->input());
  const std::string adapted =
      scale.mean == learned->scale.mean ? "" : ", adapted from " + scale_text(learned->scale);
  return config.with(
      {fmt::format("data.mean=[{}]", fmt::join(scale.mean, ", ")),
       fmt::format("data.deviation=[{}]", fmt::join(scale.deviation, ", ")), "init.normalisation=weights"},
      fmt::format("using the input normalisation of '{}': {}{}", weights, scale_text(scale), adapted));
}

Config with_statistics_of(const Config& config, const std::string& weights) {
  const Options settings = config.untracked().section("data");
  if (weights.empty() || settings.text(data::kStatisticsRule) != "auto" || settings.texts("files").empty())
    return config;
  std::string rule;
  try {
    if (const auto learned = learned_by(weights)) rule = learned->fact(data::kStatisticsRule);
  } catch (const Error&) {  // loading the weights reports that
    return config;
  }
  if (rule == "auto" || rule == "sampled") return config.with({"data.statistics=sampled"});
  if (rule == data::kCompleteStatistics || settings.given(data::kStatisticsRule)) return config;
  return config.with({"data.statistics=plain"});
}

Config with_initial_normalisation(const Config& config, const std::string& resumed) {
  const std::string weights = config.section("init").text("weights");
  const bool resumes = !resumed.empty() && !steps_in(checkpoints_of(resumed)).empty();
  return resumes ? with_normalisation_of(with_statistics_of(config, resumed), resumed, resumed)
                 : with_normalisation_of(with_statistics_of(config, weights), weights);
}

Config with_initial_normalisation(const Config& config, const std::string& resumed, comm::World& world) {
  const Config own = with_initial_normalisation(config, resumed);
  if (resumed.empty() || world.size() == 1) return own;
  const Config untracked = own.untracked();
  const Options data = untracked.section("data");
  const std::string values =
      fmt::format("data.statistics={}\ndata.mean=[{}]\ndata.deviation=[{}]\ninit.normalisation={}",
                  data.text(data::kStatisticsRule), fmt::join(data.reals("mean"), ", "),
                  fmt::join(data.reals("deviation"), ", "), untracked.section("init").text("normalisation"));
  const std::string first = comm::Control(host_collectives(config, world)).broadcast(values);
  return first == values || !steps_in(checkpoints_of(resumed)).empty() ? own
                                                                       : own.with(list_items(first, '\n'));
}

void require_same_schema(const std::string& weights, const data::Dataset& dataset, const Options& settings) {
  if (const std::string ignored = ignored_settings(weights, settings, false); !ignored.empty())
    throw Error(Fault::config, ignored, "add these options to the command");
  const std::string difference = schema_mismatch(weights, dataset, settings);
  if (difference.empty()) return;
  throw Error(Fault::data, difference,
              "pass the run directory of these weights instead of the config, and select the files to "
              "evaluate with --set data.files; classes are then matched by name");
}

}  // namespace lockstep::trainer
