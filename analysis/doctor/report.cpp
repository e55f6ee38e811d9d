#include "analysis/doctor/report.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cstddef>

#include "core/excerpt.h"
#include "core/json_text.h"

namespace lockstep::doctor {
namespace {

const char* name_of(State state) {
  constexpr const char* kNames[] = {"ok", "note", "bad"};
  return kNames[static_cast<std::size_t>(state)];
}

}  // namespace

std::string text_of(const Line& line) {
  const Finding& found = line.finding;
  std::string text = fmt::format("{:<5} {:<11} {}", name_of(found.state), line.check, readable(found.value));
  if (!found.limit.empty()) text += " (needs: " + found.limit + ")";
  if (!found.cure.empty()) text += fmt::format("\n{:<17} hint: {}", "", found.cure);
  return text + "\n";
}

bool fit(const std::vector<Line>& lines) {
  return std::ranges::none_of(lines, [](const Line& line) { return line.finding.state == State::bad; });
}

std::vector<Avoided> avoided(const std::vector<Line>& lines) {
  std::vector<Avoided> nodes;
  for (const Line& line : lines) {
    for (const std::string& host : line.finding.avoid) {
      if (std::ranges::find(nodes, host, &Avoided::host) == nodes.end())
        nodes.push_back({host, line.check + ": " + line.finding.value});
    }
  }
  return nodes;
}

std::string exclude_option(const std::vector<Avoided>& nodes) {
  std::string list;
  for (const Avoided& node : nodes) list += (list.empty() ? "--exclude=" : ",") + node.host;
  return list;
}

std::string json_of(const std::vector<Line>& lines, int ranks) {
  using Json = nlohmann::ordered_json;
  Json checks = Json::array(), exclude = Json::array();
  for (const auto& [check, found] : lines) {
    checks.push_back({{"check", check},
                      {"state", name_of(found.state)},
                      {"value", found.value},
                      {"limit", found.limit},
                      {"cure", found.cure},
                      {"details", found.details}});
  }
  for (const Avoided& node : avoided(lines)) exclude.push_back(node.host);
  // The first key tells that the file is ours (data/hdf5/output_file.h).
  const Json all{{"ranks", ranks},
                 {"fit", fit(lines)},
                 {"exit_code", fit(lines) ? 0 : kUnfitExitCode},
                 {"exclude", exclude},
                 {"checks", checks}};
  return all.dump(2, ' ', false, Json::error_handler_t::replace);  // paths may hold any byte
}

std::string verdict_of(const std::vector<Line>& lines) {
  std::string text = fit(lines) ? "fit=true\n" : "fit=false\n";
  for (const Avoided& node : avoided(lines)) text += "exclude=" + node.host + "\n";
  return text;
}

}  // namespace lockstep::doctor
