#include "cli/run_settings.h"

#include <algorithm>
#include <array>
#include <nlohmann/json.hpp>
#include <string_view>

#include "cli/loop_rule.h"
#include "core/error.h"
#include "core/text.h"
#include "job/settings/network.h"
#include "launch/script/loop_settings.h"
#include "launch/shell_text.h"
#include "trainer/setup/convergence.h"
#include "trainer/setup/parts.h"

namespace lockstep::cli {
namespace {

/// Returns whether a setting needs MPI or the supervision of `lockstep run`. A rule does, because its state
/// is stored at a stop.
bool needs_lockstep_run(const std::string& setting) {
  constexpr std::array<std::string_view, 6> kSupervisedKeys{"preset", "sync",       "run.",
                                                            "debug.", "transport.", "allreduce.name=library"};
  return !setting.starts_with("run.sinks=") &&
         std::ranges::any_of(kSupervisedKeys, [&](std::string_view key) { return setting.starts_with(key); });
}

/// Returns the value of the variable that passes the settings on to the ranks that a script starts itself.
std::string inherited_settings(const std::vector<std::string>& settings) {
  std::vector<std::string> words;
  for (const std::string& each : settings) {
    if (needs_lockstep_run(each)) continue;
    const char quote = each.contains('\'') ? '"' : '\'';
    words.push_back(each.find_first_of(" \t\n'\"") == std::string::npos ? each : quote + each + quote);
  }
  return join_texts(words, " ");
}

}  // namespace

std::vector<std::string> settings_in(const std::string& text) {
  std::vector<std::string> settings;
  if (text == "off" || text == "0") return settings;  // python/lockstep_autoload repeats these
  for (const std::string& word : launch::split_at_blanks(text, kSettingsVariable))
    settings.push_back(word.contains('=') ? word : "compress.name=" + word);
  return settings;
}

nlohmann::json script_settings(const std::vector<std::string>& overrides) {
  const Config config = launch::with_script_settings(default_loop_config(), overrides);
  const std::vector<std::string> settings = launch::without_presets(default_loop_config(), overrides);
  const comm::LinkSimulation simulation = trainer::link_simulation(config);
  return {{"settings", settings},
          {"typed", overrides},
          {"inherited", inherited_settings(settings)},
          {"shards_within_nodes", config.section("fsdp").boolean("within_nodes")},
          {"gradient_lines", config.section("collectives").texts("gradients")},
          {"lossless", config.section("collectives").text("lossless")},
          {"compression", launch::compression_plan(config)},
          {"simulated_link", simulation.link.empty() ? "" : simulation.text()},
          {"ranks_per_link", simulation.ranks_per_node},
          {"deadline_s", config.section("run").real("deadline_s")},
          {"memory_gib", config.section("run").real("memory_gib")},
          {"memory_stop", config.section("run").boolean("memory_stop")},
          {"on_nonfinite", config.section("run").text("on_nonfinite")},
          {"tensorboard", !config.section("run").texts("sinks").empty()},
          {"preset_note", trainer::lossy_preset_note(config)}};
}

nlohmann::json attached_settings(const std::string& text) {
  const std::vector<std::string> settings = settings_in(text);
  nlohmann::json fields = script_settings(settings);  // first, so that a misspelt setting gets its hint
  if (const auto found = std::ranges::find_if(settings, needs_lockstep_run); found != settings.end())
    throw Error(Fault::config, "'" + *found + "' needs `lockstep run`",
                "omit it, or start the script with `lockstep run --set " + *found + " SCRIPT`");
  return fields;
}

}  // namespace lockstep::cli
