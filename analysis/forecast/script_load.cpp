#include "analysis/forecast/script_load.h"

#include <ranges>

#include "analysis/scaling/script_study.h"
#include "comm/compress/auto/auto_choice.h"
#include "launch/script/loop_settings.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/schema.h"

namespace lockstep::forecast {

namespace {

/// The largest, because a script may use DDP only on several ranks.
const scaling::Point& point_with_model(const scaling::Study& study) {
  const scaling::Point* found = nullptr;
  for (const scaling::Point& point : study.points)
    if (!point.script.shapes.empty() && (found == nullptr || point.ranks > found->ranks)) found = &point;
  if (found != nullptr) return *found;
  throw Error(Fault::config,
              "the study has recorded no DistributedDataParallel model, which a forecast needs",
              "if an earlier release measured it, repeat it with a new --output; measure a sharded model "
              "with `lockstep scale --nodes`");
}

}  // namespace

Config script_config(const scaling::Study& study, const std::vector<std::string>& overrides) {
  std::vector<std::string> own = study.script ? study.script->settings : std::vector<std::string>{};
  own.insert(own.end(), overrides.begin(), overrides.end());
  if (study.script && own != scaling::without_arguments(study.script->command, own))
    throw Error(Fault::config, "a sweep over a script's arguments cannot be forecast", "omit --forecast");
  std::erase_if(own, [](const std::string& setting) {
    return setting.starts_with("batch.global=") || setting.starts_with("batch.per_rank=");
  });
  const Config loop = launch::with_script_settings(launch::loop_config(trainer::trainer_schema()), own);
  if (loop.part_name("sync") != "bulk")
    throw Error(Fault::config, "a script cannot be forecast with a synchronisation rule",
                "measure it with `lockstep scale`, or forecast a model file");

  std::vector<std::string> settings{"device=cpu", "exchange.bucket_mib=25", "exchange.first_bucket_mib=1"};
  if (point_with_model(study).algorithm != "lockstep") settings.emplace_back("allreduce.name=ring");
  if (study.script)
    settings.insert(settings.end(), study.script->settings.begin(), study.script->settings.end());
  settings.insert(settings.end(), overrides.begin(), overrides.end());
  std::erase_if(settings, [](const std::string& setting) {
    return setting.starts_with("fsdp.") || setting.starts_with("collectives.");
  });
  return Config::parse("model: mlp", "scaling.json", settings,
                       trainer::config_schema());  // it is never built
}

StepLoad script_load(const scaling::Study& study, const Config& config) {
  if (config.part_name("compress") == "auto")  // only the audit knows whether the last level is allowed
    return load_of_levels(config, comm::kAutoLevels.size() - 1,
                          [&](const Config& level) { return script_load(study, level); });
  const scaling::Point& point = point_with_model(study);
  std::vector<SlotSpec> specs;
  for (const std::vector<std::int64_t>& shape : point.script.shapes | std::views::reverse)
    specs.push_back({.name = "parameter" + std::to_string(specs.size()), .shape = Shape(shape)});
  const SlotLayout layout(std::move(specs));
  const comm::ExchangeOptions exchange = trainer::exchange_options(config);
  StepLoad load{
      .sums = {{}},
      .parameters = layout.canonical_count(),
      .forward = 1.0 / 3,  // unless it was measured
      .note = "assuming DDP's default buckets, and a backward pass whose time follows the parameters",
      .config = std::make_shared<const Config>(config),
      .layout = layout,
      .compressor = exchange.compression.any() ? exchange.compression.name : "",
      .batch_is_known = point.batch_is_known};
  if (!load.batch_is_known) load.note += "; batch sizes are multiples of the script's batch per rank";
  // Other than 1 for 16-bit parameters, and for gradient accumulation without no_sync().
  const double copies = point.script.gradient_bytes / (sizeof(float) * static_cast<double>(load.parameters));
  for (const comm::Bucket& bucket :
       comm::split_into_buckets(layout, exchange.bucket_bytes, exchange.first_bucket_bytes)) {
    const auto done = static_cast<double>(bucket.range.first + bucket.range.count);
    load.sums.push_back({done / static_cast<double>(layout.stored_count()),
                         comm::wire_shares(layout, bucket, exchange.compression),
                         static_cast<double>(bucket.range.count) * sizeof(float)});
    if (copies > 0 && load.compressor.empty()) load.sums.back().wire.summed *= copies;
  }
  return load;
}

}  // namespace lockstep::forecast
