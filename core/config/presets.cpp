#include "core/config/presets.h"

#include <algorithm>

#include "core/config/setting_value.h"
#include "core/config/yaml_text.h"

namespace lockstep {
namespace {

/// `name` is YAML text that has been checked.
GivenMap preset_values(const KnownKeys& known, const std::string& name) {
  const std::vector<RowSchema>& rows = known.at(kPresetKey).kind->rows;
  const auto row = std::ranges::find(rows, read_text(name).value_or(""), &RowSchema::name);
  GivenMap values;
  for (const YamlLeaf& leaf : yaml_leaves(std::string(row->summary), kPresetOrigin))
    values[known.key_of(leaf)] = {to_text(leaf.value), kPresetOrigin};
  return values;
}

/// A resolved config lists the defaults too. Whoever edits one of them may leave its comment in place.
bool is_unedited_default(const KnownKey& key, const Given& given) {
  if (given.origin != kDefaultOrigin) return false;
  return given.value == (key.setting != nullptr ? fallback_text(*key.setting) : key.kind->fallback);
}

}  // namespace

void complete_from_preset(const KnownKeys& known, GivenMap& given) {
  const auto chosen = given.find(kPresetKey);
  if (chosen == given.end()) return;
  for (const auto& [key, value] : preset_values(known, chosen->second.value)) {
    const auto [place, inserted] = given.emplace(key, value);
    if (!inserted && is_unedited_default(known.at(key), place->second)) place->second = value;
  }
}

void apply_preset_among(const std::vector<std::string>& overrides, const KnownKeys& known, GivenMap& given) {
  std::string name;
  for (const std::string& assignment : overrides) {
    for (const YamlLeaf& leaf : override_leaves(assignment)) {
      if (!known.mapping_of(leaf).empty() || known.key_of(leaf) != kPresetKey) continue;
      name = to_text(leaf.value);
      known.check(kPresetKey, {name, leaf.origin});
    }
  }
  // Naming the same preset again, as a job script does at resume, must not undo the run's other settings.
  const auto before = given.find(kPresetKey);
  if (name.empty() || (before != given.end() && read_text(before->second.value) == read_text(name))) return;
  std::erase_if(given, [](const auto& entry) { return entry.second.origin == kPresetOrigin; });
  for (const auto& [key, value] : preset_values(known, name)) given[key] = value;
}

std::string preset_text(const Config& config) {
  const std::string name = config.part_name("preset");
  const GivenMap values = preset_values(KnownKeys(config.schema()), name);
  if (values.empty()) return "";
  std::string text;
  for (const YamlLeaf& leaf : yaml_leaves(config.resolved(), "the config")) {
    const auto found = values.find(leaf.path);
    if (found == values.end()) continue;
    const std::string value = to_text(leaf.value);
    text += (text.empty() ? "preset " + name + ": " : ", ") + leaf.path + "=" + value;
    if (value != found->second.value) text += " (instead of " + found->second.value + ")";
  }
  return text;
}

}  // namespace lockstep
