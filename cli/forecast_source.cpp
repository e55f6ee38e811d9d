#include "cli/forecast_source.h"

#include <algorithm>
#include <filesystem>

#include "analysis/forecast/script_load.h"
#include "cli/config_file.h"
#include "job/files/run_file_names.h"
#include "trainer/builtin/config_schema.h"

namespace lockstep::cli {

namespace {

using SettingList = std::vector<std::string>;
using forecast::Scaling;

/// Moves the overrides that only locate the data to `measured`.
void take_locations(SettingList& overrides, SettingList& measured) {
  const auto rest = std::ranges::stable_partition(overrides, [](const std::string& setting) {
    return !sets_key({setting}, "data.files") && !sets_key({setting}, "model.torch.file");
  });
  measured.insert(measured.end(), rest.begin(), rest.end());
  overrides.erase(rest.begin(), rest.end());
}

ForecastSource study_source(const std::filesystem::path& file, SettingList overrides,
                            std::optional<Scaling> mode) {
  const scaling::Study study = scaling::load_study(file);
  const forecast::Calibration calibration =
      forecast::read_calibration(std::filesystem::absolute(file).parent_path());
  const scaling::Curve* curve = nullptr;
  forecast::Measurements measured;
  std::pair best{-1, false};
  for (const scaling::Curve& each : study.curves) {
    const auto shared = std::ranges::count_if(
        each.settings, [&](const auto& setting) { return std::ranges::count(overrides, setting) > 0; });
    const std::pair fit{static_cast<int>(shared), mode == each.mode};
    forecast::Measurements found = forecast::study_measurements(study, each, calibration);
    if (fit <= best || found.points.empty()) continue;
    best = fit;
    curve = &each;
    measured = std::move(found);
  }
  if (curve == nullptr)
    throw Error(Fault::config, "the study in '" + file.string() + "' has no measurements yet",
                "run its `lockstep scale` command again");
  std::erase_if(overrides,
                [&](const auto& setting) { return std::ranges::count(curve->settings, setting) > 0; });
  SettingList before = curve->settings;
  take_locations(overrides, before);
  SettingList all = before;
  all.insert(all.end(), overrides.begin(), overrides.end());
  const auto config_with = [&](const SettingList& settings) {
    return study.script ? forecast::script_config(study, settings)
                        : Config::parse(study.config, file, settings, trainer::config_schema());
  };
  const bool needs_batch = mode.value_or(curve->mode) == Scaling::strong || curve->mode == Scaling::strong ||
                           sets_key(all, "batch.global") || sets_key(all, "batch.per_rank");
  if (needs_batch && !study.points.front().batch_is_known)
    throw Error(Fault::config, "this forecast needs the script's batch size, which the study does not have",
                "repeat its `lockstep scale` command with --set batch.global=N or batch.per_rank=N, which "
                "launches nothing");
  return {.measured_config = config_with(before),
          .config = config_with(all),
          .measured = measured,
          .changes = overrides,
          .sweep = curve->settings,
          .scaling = mode.value_or(curve->mode),
          .script_study = study.script ? std::optional(study) : std::nullopt};
}

}  // namespace

forecast::StepLoad ForecastSource::load(const Config& settings, const forecast::GivenSamples& samples) const {
  return script_study ? forecast::script_load(*script_study, settings) : forecast::load_of(settings, samples);
}

ForecastSource forecast_source(const cxxopts::ParseResult& words, std::optional<Scaling> mode) {
  const std::filesystem::path path = config_word(words);
  const SettingList overrides = overrides_of(words);
  std::error_code unknown;
  if (path.filename() == "scaling.json") return study_source(path, overrides, mode);
  if (std::filesystem::exists(path / "scaling.json", unknown))
    return study_source(path / "scaling.json", overrides, mode);
  if (!std::filesystem::exists(path / trainer::kConfigFile, unknown)) {
    const Config config = load_config(words);
    return {.measured_config = config, .config = config, .scaling = mode.value_or(Scaling::weak)};
  }
  const ConfigSource run = ConfigSource::stored(path / trainer::kConfigFile);
  SettingList changes = overrides, before;
  take_locations(changes, before);
  return {.measured_config = load_config(run, before),
          .config = load_config(run, overrides),
          .measured = forecast::run_measurements(path),
          .changes = changes,
          .scaling = mode.value_or(Scaling::weak)};
}

std::optional<std::int64_t> forecast_batch(const ForecastSource& source) {
  const Options batch = source.config.section("batch");
  if (source.measured.points.empty()) {
    if (source.scaling == Scaling::weak || batch.integer("global") == 0) return std::nullopt;
    return batch.integer("global");
  }
  forecast::MeasuredPoint point = source.measured.points.front();
  if (sets_key(source.changes, "batch.per_rank") && batch.integer("per_rank") > 0)
    point.batch = batch.integer("per_rank") * forecast::workers_of(source.measured_config, point.ranks);
  else if (sets_key(source.changes, "batch.global") && batch.integer("global") > 0)
    point.batch = batch.integer("global");
  return forecast::scaled_batch(point, source.measured_config, source.scaling);
}

}  // namespace lockstep::cli
