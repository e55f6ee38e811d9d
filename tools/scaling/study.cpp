#include "tools/scaling/study.h"

#include <algorithm>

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

std::string ranks_text(int ranks) { return std::to_string(ranks) + (ranks == 1 ? " rank" : " ranks"); }

std::string settings_text(const std::vector<std::string>& settings) {
  std::string text;
  for (const std::string& setting : settings) text += (text.empty() ? "" : ", ") + setting;
  return text;
}

}  // namespace lockstep::scaling
