#include "launch/script/loop_settings.h"

#include <algorithm>
#include <array>
#include <nlohmann/json.hpp>
#include <set>

#include "comm/compress/auto/auto_choice.h"
#include "comm/compress/compressor.h"
#include "comm/compress/own.h"
#include "comm/compress/patterns/normalised.h"
#include "comm/compress/patterns/pattern.h"
#include "comm/compress/rules.h"
#include "comm/exchange_settings.h"
#include "comm/link_text.h"
#include "core/config/presets.h"
#include "job/settings/network.h"

namespace lockstep::launch {
namespace {

constexpr Setting kFsdp[] = {
    {"within_nodes", SettingType::boolean, "false",
     "shard an FSDP2 model within each node and replicate it across nodes, so that no weights cross the "
     "network"},
};

constexpr Setting kCollectives[] = {
    {"gradients", SettingType::texts, "[]",
     "lines, such as train.py:52, whose all-reduces and reduce-scatters have only gradients, so that "
     "compress.name applies to them without observation"},
    {"lossless", SettingType::text, "default",
     "send only the changes of gathered and broadcast tensors between nodes; auto: if that is faster, which "
     "is the default under compress.name=auto",
     "default|auto|true|false"},
};

constexpr std::array<std::string_view, 7> kLibraryKeys{
    "allreduce.",           "compress.", "exchange.", "transport.", "run.deadline_s=", "debug.link=",
    "debug.ranks_per_node="};
constexpr std::array<std::string_view, 4> kRuleKeys{"sync.", "sync=", "preset.", "preset="};
constexpr std::array<std::string_view, 5> kScriptKeys{"fsdp.", "collectives.",
                                                      "run.sinks=", "run.on_nonfinite=", "run.memory_"};

bool is_one_of(std::span<const std::string_view> keys, const std::string& setting) {
  return std::ranges::any_of(keys, [&](std::string_view key) { return setting.starts_with(key); });
}

[[noreturn]] void reject(const std::string& setting, const std::string& hint) {
  throw Error(Fault::config, "'" + setting + "' does not apply to your own training loop", hint);
}

/// Throws if a request is `unsupported`. `alternative` says what works without Lockstep's loop.
void reject_if(bool unsupported, const std::string& request, const std::string& alternative) {
  if (!unsupported) return;
  throw Error(Fault::config, request + " does not apply to your own training loop",
              alternative + ", or use `lockstep train` with a model file: see docs/guides/pytorch.md");
}

void reject_misspelt_section(const std::string& setting) {
  const std::string section = setting.substr(0, setting.find_first_of(".="));
  const std::string meant = nearest(section, {"allreduce", "collectives", "compress", "debug", "exchange",
                                              "fsdp", "preset", "sync", "transport"});
  if (meant.empty() || meant == section) return;
  throw Error(Fault::config, "unknown setting '" + setting + "'",
              "did you mean '" + meant + setting.substr(section.size()) + "'?");
}

/// Throws for the components that need Lockstep's trainer, and for an invalid link.
void check_components(const Config& config) {
  if (config.part_name("allreduce") == "auto")
    throw Error(Fault::config, "allreduce.name 'auto' needs Lockstep's training loop", "choose one by name");
  for (const std::string& name : comm::SlotRules(comm::exchange_options(config, {}).compression).names()) {
    if (!comm::fits(name, {}))
      throw Error(Fault::config, "compressor '" + name + "' needs Lockstep's optimizer",
                  "choose another, such as powersgd, or use `lockstep train`");
  }
  check_loop_rule(config);
  if (const std::string link = trainer::link_simulation(config).link; !link.empty())
    static_cast<void>(comm::parse_link(link));
}

}  // namespace

void check_loop_rule(const Config& config) {
  const std::string name = config.part_name("sync");
  const Options rule = config.part("sync");
  const std::string omit = "omit it";
  if (name == "diloco") {
    reject_if(rule.integer("fragments") != 1, "sync.diloco.fragments", omit);
    reject_if(rule.integer("delay") != 0, "sync.diloco.delay", omit);
    reject_if(rule.real("blend") != 0, "sync.diloco.blend", omit);
    reject_if(rule.real("residual_decay") != 1, "sync.diloco.residual_decay", omit);
  } else if (name == "hybrid") {
    reject_if(rule.boolean("asynchronous"), "sync.hybrid.asynchronous", omit);
    reject_if(rule.given("staleness") && rule.integer("staleness") != 0, "sync.hybrid.staleness above 0",
              omit);
  } else {
    reject_if(name != "bulk" && name != "local_sgd", "sync.name '" + name + "'",
              "choose local_sgd, diloco or hybrid");
  }
}

Config loop_config(Schema schema) {
  const std::set<std::string> kept{"run",       "train", "allreduce", "compress", "exchange",
                                   "transport", "debug", "sync",      "preset"};
  std::erase_if(schema.sections, [&](const SectionSchema& section) { return !kept.contains(section.path); });
  std::erase_if(schema.kinds, [&](const KindSchema& kind) { return !kept.contains(kind.kind); });
  schema.sections.push_back({"fsdp", kFsdp});
  schema.sections.push_back({"collectives", kCollectives});
  return Config::parse("{}", "settings", {}, std::move(schema));
}

Config with_loop_settings(const Config& base, const std::vector<std::string>& overrides) {
  for (const std::string& setting : overrides) {
    if (is_one_of(kRuleKeys, setting))
      reject(setting,
             "synchronisation rules, such as local SGD, and presets need `lockstep run`, "
             "DistributedOptimizer or "
             "`lockstep train`: see docs/reference/synchronisation.md. To send less, set compress.name");
  }
  Config config = with_python_settings(base, overrides);
  if (config.untracked().part_name("compress") == "auto")
    throw Error(Fault::config, "compress.name 'auto' needs Lockstep's training loop", "choose one by name");
  return config;
}

Config with_python_settings(const Config& base, const std::vector<std::string>& overrides) {
  for (const std::string& setting : overrides) {
    if (is_one_of(kLibraryKeys, setting) || is_one_of(kRuleKeys, setting)) continue;
    reject_misspelt_section(setting);
    reject(setting,
           "the settings are preset, allreduce.*, compress.*, sync.*, exchange.*, transport.*, "
           "run.deadline_s, debug.link and debug.ranks_per_node; `lockstep run` also takes "
           "collectives.*, fsdp.within_nodes, run.sinks, run.on_nonfinite and run.memory_*");
  }
  Config config = base.with(overrides);
  check_components(config.untracked());
  return config;
}

std::vector<std::string> without_presets(const Config& defaults, const std::vector<std::string>& overrides) {
  std::vector<std::string> expanded;
  for (const std::string& setting : overrides) {
    if (!setting.starts_with("preset")) {
      expanded.push_back(setting);
      continue;
    }
    for (const auto& [key, given] : preset_values(defaults.with({setting})))
      if (key != "compress.sample_every")  // only Lockstep's trainer samples the error
        expanded.push_back(key + "=" + given.value);
  }
  return expanded;
}

Config with_script_settings(const Config& base, std::vector<std::string> overrides) {
  const auto own = std::ranges::stable_partition(
      overrides, [](const std::string& setting) { return !is_one_of(kScriptKeys, setting); });
  Config config = with_python_settings(base, {overrides.begin(), own.begin()}).with({own.begin(), own.end()});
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
  std::set<std::string> names = comm::SlotRules(options).names();
  std::vector<std::string> levels;
  if (options.name == "auto") levels.assign(comm::kAutoLevels.begin(), comm::kAutoLevels.end());
  names.insert(levels.begin(), levels.end());
  const auto settings = [&](const char* name) {
    return options.settings(name).used_if(names.contains(name), "it is not selected");
  };
  for (const char* name : {"bf16", "fp16", "int8", "int4", "powersgd"})
    on_device[name]["feedback"] = settings(name).boolean("feedback");
  for (const char* name : {"int8", "int4"}) {
    on_device[name]["rotate"] = settings(name).boolean("rotate");
    on_device[name]["normalise"] =
        names.contains(name) ? comm::is_normalised(settings(name)) : settings(name).boolean("normalise");
    if (settings(name).text("rounding") != "nearest") on_device.erase(name);
  }
  // Plain int8 would be coarser than int4 for small gradients.
  const auto is_given = [&](const char* key) { return settings("int8").given(key); };
  if (!levels.empty() &&
      std::ranges::none_of(std::array{"normalise", "feedback", "rounding", "rotate"}, is_given))
    on_device["int8"]["normalise"] = true;
  on_device["int2"] = {{"normalise", true}};
  on_device["own"] = {{"class", names.contains("own") ? comm::own_class(settings("own")) : ""},
                      {"feedback", settings("own").boolean("feedback")}};
  const Options powersgd = settings("powersgd");
  on_device["powersgd"]["rank"] = powersgd.integer("rank");
  on_device["powersgd"]["min_ratio"] = powersgd.real("min_ratio");
  const bool overlap = own.section("exchange").boolean("overlap");
  json unread = json::array();
  for (const UnusedSetting& each : own.unused()) unread.push_back(each.key);
  return {{"name", options.name},
          {"rules", rules},
          {"min_elements", options.min_elements},
          {"overlap", overlap},
          {"unread", unread},
          {"pattern_notes", comm::other_pattern_notes(options)},
          {"rounds_per_hop", options.algorithm != nullptr},
          {"on_device", on_device},
          {"levels", levels},
          {"exact_steps", std::max<std::int64_t>(options.exact_steps, 0)}};
}

}  // namespace lockstep::launch
