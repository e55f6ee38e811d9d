#include "core/config/presets.h"

#include <algorithm>

#include "core/config/setting_value.h"
#include "core/config/yaml_text.h"

namespace lockstep {
namespace {

constexpr const char* kPresetOrigin = "from preset ";

/// `name` has been checked.
GivenMap preset_values(const KnownKeys& known, const std::string& name) {
  const std::vector<RowSchema>& rows = known.at(kPresetKey).kind->rows;
  const auto row = std::ranges::find(rows, name, &RowSchema::name);
  const std::string origin = kPresetOrigin + name;
  GivenMap values;
  for (const YamlLeaf& leaf : yaml_leaves(std::string(row->summary), origin))
    values[known.key_of(leaf)] = {to_text(leaf.value), origin};
  return values;
}

/// A resolved config lists the defaults too. Whoever edits one of them may leave its comment in place.
bool is_unedited_default(const KnownKey& key, const Given& given) {
  if (given.origin != kDefaultOrigin) return false;
  return given.value == (key.setting != nullptr ? fallback_text(*key.setting) : key.kind->fallback);
}

}  // namespace

bool is_preset_origin(const std::string& origin) { return origin.starts_with(kPresetOrigin); }

void expand_preset(const KnownKeys& known, bool overrides, GivenMap& given) {
  const auto chosen = given.find(kPresetKey);
  if (chosen == given.end()) return;
  const std::string name = read_text(chosen->second.value).value_or("");
  std::erase_if(given, [&](const auto& entry) {
    return is_preset_origin(entry.second.origin) && entry.second.origin != kPresetOrigin + name;
  });
  for (const auto& [key, value] : preset_values(known, name)) {
    const auto [place, inserted] = given.emplace(key, value);
    if (!inserted && (overrides || is_unedited_default(known.at(key), place->second))) place->second = value;
  }
}

GivenMap preset_values(const Config& config) {
  return preset_values(KnownKeys(config.schema()), config.part_name("preset"));
}

std::string preset_text(const Config& config) {
  const std::string name = config.part_name("preset");
  const GivenMap values = preset_values(config);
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
