#include "tools/scaling/study.h"

#include <algorithm>
#include <cstdlib>

#include "trainer/report/run_files.h"

namespace lockstep::scaling {

const char* mode_name(Mode mode) { return mode == Mode::weak ? "weak" : "strong"; }

void Study::add_facts(const std::vector<std::string>& facts) {
  for (const std::string& fact : facts)
    if (std::ranges::find(machine, fact) == machine.end()) machine.push_back(fact);
}

void Study::add_note(const std::string& note) {
  if (!note.empty() && std::ranges::find(notes, note) == notes.end()) notes.push_back(note);
}

std::string sync_rule(const Point& point, const std::string& recipe) {
  std::string rule = recipe;
  for (const std::string& each : point.settings)
    if (each.starts_with("sync=") || each.starts_with("sync.name=")) rule = each.substr(each.find('=') + 1);
  return rule;
}

double number_setting(const std::string& config, const std::vector<std::string>& settings,
                      const std::string& key) {
  thread_local std::map<std::string, std::map<std::string, std::string>> parsed;  // reports ask for every row
  if (!parsed.contains(config)) parsed[config] = trainer::settings_in(config);
  std::string value = parsed[config][key];
  for (const std::string& each : settings)
    if (each.starts_with(key + "=")) value = each.substr(key.size() + 1);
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
