#include "analysis/scaling/study.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cstdlib>

#include "job/report/run_files.h"

namespace lockstep::scaling {

namespace {

/// The value of `key` in the resolved config `config` with the overrides `settings`; empty if it has none.
std::string text_setting(const std::string& config, const std::vector<std::string>& settings,
                         const std::string& key) {
  thread_local std::map<std::string, std::map<std::string, std::string>> parsed;  // reports ask for every row
  if (!parsed.contains(config)) parsed[config] = trainer::settings_in(config);
  std::string value = parsed[config][key];
  for (const std::string& each : settings)
    if (const std::string name = each.substr(0, each.find('=')); name == key || name + ".name" == key)
      value = each.substr(each.find('=') + 1);
  return value;
}

}  // namespace

std::string extrapolation_text(int measured_sizes, int measured_ranks, int forecast_ranks) {
  if (forecast_ranks <= measured_ranks) return "";
  const double factor = static_cast<double>(forecast_ranks) / measured_ranks;
  return fmt::format(
      "The forecast for {} extrapolates {:.{}f}-fold from {} of at most {}.{}", ranks_text(forecast_ranks),
      factor, factor < 10 ? 1 : 0, count_text(measured_sizes, "measured size"), ranks_text(measured_ranks),
      factor > kFarExtrapolation
          ? fmt::format(" Beyond {}, it is a scenario under its assumptions, not evidence of scaling.",
                        count_text(std::int64_t{kFarExtrapolation} * measured_ranks, "rank"))
          : "");
}

const char* mode_name(Mode mode) { return mode == Mode::weak ? "weak" : "strong"; }

void Study::add_facts(const std::vector<std::string>& facts) {
  for (const std::string& fact : facts)
    if (std::ranges::find(machine, fact) == machine.end()) machine.push_back(fact);
}

void Study::add_note(const std::string& note) {
  if (!note.empty() && std::ranges::find(notes, note) == notes.end()) notes.push_back(note);
}

Synchronisation synchronisation_of(const Study& study, const Point& point) {
  if (!point.sync.rule.empty()) return point.sync;
  std::vector<std::string> settings = study.script ? study.script->settings : std::vector<std::string>();
  settings.insert(settings.end(), point.settings.begin(), point.settings.end());
  const std::string rule = text_setting(study.config, settings, "sync.name"),
                    compressor = text_setting(study.config, settings, "compress.name");
  return {.rule = rule.empty() ? "bulk" : rule, .compressor = compressor.empty() ? "none" : compressor};
}

std::string simulated_link_of(const Study& study, const Curve& curve) {
  std::vector<std::string> settings = study.script ? study.script->settings : std::vector<std::string>();
  settings.insert(settings.end(), curve.settings.begin(), curve.settings.end());
  std::string link = text_setting(study.config, settings, "debug.link");
  std::erase_if(link, [](char letter) { return letter == '"' || letter == '\''; });
  return link;
}

bool uses_simulated_time(const Study& study) {
  const auto is_simulated = [&](const Curve& curve) {
    const auto has = [&](const char* key) { return number_setting(study.config, curve.settings, key) > 0; };
    return !simulated_link_of(study, curve).empty() && (has("debug.step_ms") || has("debug.sample_ms"));
  };
  if (study.script || study.curves.empty() || !std::ranges::all_of(study.curves, is_simulated)) return false;
  const auto has_simulated = [](const Point& point) {
    return std::ranges::any_of(point.launches, &Launch::is_simulated);
  };
  return std::ranges::any_of(study.points, has_simulated) ||
         std::ranges::all_of(study.points, [](const Point& point) { return point.launches.empty(); });
}

double number_setting(const std::string& config, const std::vector<std::string>& settings,
                      const std::string& key) {
  const std::string value = text_setting(config, settings, key);
  return value == "true" ? 1 : std::strtod(value.c_str(), nullptr);
}

std::string count_text(std::int64_t count, const std::string& noun) {
  return std::to_string(count) + " " + noun + (count == 1 ? "" : "s");
}

std::string ranks_text(int ranks) { return count_text(ranks, "rank"); }

std::string batch_text(const Point& point, const std::string& prefix) {
  return point.batch_is_known ? prefix + std::to_string(point.batch) : "";
}

std::string size_text(const Point& point) {
  return ranks_text(point.ranks) + (point.nodes > 0 ? " on " + count_text(point.nodes, "node") : "");
}

std::string settings_text(const std::vector<std::string>& settings, const std::string& prefix) {
  std::string text;
  for (const std::string& setting : settings) text += (text.empty() ? prefix : ", ") + setting;
  return text;
}

}  // namespace lockstep::scaling
