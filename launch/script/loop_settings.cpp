#include "launch/script/loop_settings.h"

#include <algorithm>
#include <array>
#include <nlohmann/json.hpp>
#include <set>

#include "comm/compress/compressor.h"
#include "comm/compress/patterns/pattern.h"
#include "comm/compress/rules.h"
#include "comm/exchange_settings.h"
#include "comm/link_text.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/schema.h"

namespace lockstep::launch {
namespace {

void reject_trainer_components(const Config& config) {
  for (const std::string kind : {"allreduce", "compress"}) {
    if (config.part_name(kind) == "auto")
      throw Error(Fault::config, kind + ".name 'auto' needs Lockstep's training loop", "choose one by name");
  }
  for (const std::string& name : comm::SlotRules(comm::exchange_options(config, {}).compression).names()) {
    if (!comm::fits(name, {}))
      throw Error(Fault::config, "compressor '" + name + "' needs Lockstep's optimizer",
                  "choose another, such as powersgd, or use `lockstep train`");
  }
}

/// Returns the hint for a KEY=VALUE setting that does not apply to a user's own training loop.
std::string hint_for_rejected(const std::string& setting) {
  const std::string section = setting.substr(0, setting.find_first_of(".="));
  if (section != "sync" && section != "preset")
    return "the settings are allreduce.*, compress.*, exchange.*, transport.*, run.deadline_s, debug.link "
           "and debug.ranks_per_node";
  return "synchronisation rules, such as local SGD, and presets need `lockstep train` with a model file: see "
         "docs/guides/pytorch.md and docs/reference/synchronisation.md. To send less from your own loop, set "
         "compress.name";
}

}  // namespace

Config default_loop_config() {
  Schema schema = trainer::trainer_schema();
  const std::set<std::string> kept{"run", "train", "allreduce", "compress", "exchange", "transport", "debug"};
  std::erase_if(schema.sections, [&](const SectionSchema& section) { return !kept.contains(section.path); });
  std::erase_if(schema.kinds, [&](const KindSchema& kind) { return !kept.contains(kind.kind); });
  return Config::parse("{}", "settings", {}, std::move(schema));
}

Config with_loop_settings(const Config& base, const std::vector<std::string>& overrides) {
  constexpr std::array<std::string_view, 7> kKeys{"allreduce.",           "compress.",       "exchange.",
                                                  "transport.",           "run.deadline_s=", "debug.link=",
                                                  "debug.ranks_per_node="};
  for (const std::string& setting : overrides) {
    if (std::ranges::none_of(kKeys, [&](std::string_view key) { return setting.starts_with(key); }))
      throw Error(Fault::config, "'" + setting + "' does not apply to your own training loop",
                  hint_for_rejected(setting));
  }
  Config config = base.with(overrides);
  reject_trainer_components(config.untracked());
  if (const std::string link = trainer::link_simulation(config.untracked()).link; !link.empty())
    static_cast<void>(comm::parse_link(link));
  return config;
}

Config with_script_settings(const Config& base, std::vector<std::string> overrides) {
  const auto others = [](const std::string& setting) {
    return !setting.starts_with("run.sinks=") && !setting.starts_with("run.on_nonfinite=") &&
           !setting.starts_with("run.memory_");
  };
  const auto sinks = std::ranges::stable_partition(overrides, others);
  Config config =
      with_loop_settings(base, {overrides.begin(), sinks.begin()}).with({sinks.begin(), sinks.end()});
  for (const std::string& sink : config.section("run").texts("sinks"))
    if (sink != "tensorboard")
      throw Error(Fault::config, "sink '" + sink + "' does not apply to a script",
                  "use run.sinks=tensorboard");
  return config;
}

nlohmann::json compression_plan(const Config& config) {
  using nlohmann::json;
  const Config own = config.untracked();  // records only the reads below
  const comm::CompressionOptions options = comm::compression_options(own, {});
  json rules = json::array(), on_device{{"none", json::object()}};
  for (const std::string& rule : options.rules)
    rules.push_back(json::array({rule.substr(0, rule.find('=')), rule.substr(rule.find('=') + 1)}));
  const std::set<std::string> names = comm::SlotRules(options).names();
  const auto settings = [&](const char* name) {
    return options.settings(name).used_if(names.contains(name), "it is not selected");
  };
  for (const char* name : {"bf16", "fp16", "int8", "powersgd"})
    on_device[name]["feedback"] = settings(name).boolean("feedback");
  const Options int8 = settings("int8"), powersgd = settings("powersgd");
  if (int8.boolean("rotate") || int8.text("rounding") != "nearest") on_device.erase("int8");
  on_device["powersgd"]["rank"] = powersgd.integer("rank");
  on_device["powersgd"]["min_ratio"] = powersgd.real("min_ratio");
  const bool overlap = own.section("exchange").boolean("overlap");
  json unread = json::array();
  for (const UnusedSetting& each : own.unused()) unread.push_back(each.key);
  return {{"name", options.name},  {"rules", rules},   {"min_elements", options.min_elements},
          {"overlap", overlap},    {"unread", unread}, {"pattern_notes", comm::other_pattern_notes(options)},
          {"on_device", on_device}};
}

}  // namespace lockstep::launch
