// The resolved config as YAML: sections in the order of the schema, one key a line, its origin as a comment.
#include "core/config/config_text.h"

#include <algorithm>
#include <map>
#include <utility>

#include "core/config/config_keys.h"
#include "core/config/options.h"
#include "core/config/presets.h"
#include "core/config/setting_value.h"
#include "core/config/yaml_text.h"

namespace lockstep {
namespace {

/// A key with keys below it, or with a value.
struct Branch {
  std::string name;
  Given given;
  std::vector<Branch> below;
};

Branch& child(Branch& branch, const std::string& name) {
  for (Branch& each : branch.below) {
    if (each.name == name) return each;
  }
  return branch.below.emplace_back(Branch{name, {}, {}});
}

void plant(Branch& root, std::string_view path, const Given& given) {
  Branch* at = &root;
  while (true) {
    const std::size_t dot = path.find('.');
    at = &child(*at, std::string(path.substr(0, dot)));
    if (dot == std::string_view::npos) break;
    path.remove_prefix(dot + 1);
  }
  at->given = given;
  std::ranges::replace(at->given.origin, '\n', ' ');  // a file name must not end the comment
}

void print(const Branch& branch, std::size_t depth, std::string& text) {
  for (const Branch& each : branch.below) {
    text += std::string(2 * depth, ' ') + each.name + ":";
    if (each.below.empty()) {
      text += " " + each.given.value + "  # " + each.given.origin + "\n";
    } else {
      text += "\n";
      print(each, depth + 1, text);
    }
  }
}

}  // namespace

std::string Config::resolved() const {
  Branch root;
  for (const Line& line : in_force()) plant(root, line.key, line.given);
  // Components that are not selected by name can still be used: by compress.rules, or by `auto`.
  const KnownKeys known(schema_);
  for (const auto& [key, given] : given_)
    if (known.at(key).row != nullptr && given.origin != kDefaultOrigin) plant(root, key, given);
  std::string text;
  print(root, 0, text);
  return text;
}

std::vector<std::string> overrides_between(const std::string& from, const std::string& to) {
  std::map<std::string, std::string> before;
  for (const YamlLeaf& leaf : yaml_leaves(from, "the config")) before[leaf.path] = to_text(leaf.value);
  std::vector<YamlLeaf> leaves = yaml_leaves(to, "the config");
  // Another preset replaces values, so it comes first, and those that the configs have in common follow too.
  std::ranges::stable_partition(leaves, [](const YamlLeaf& leaf) { return leaf.path == kPresetKey; });
  const bool other_preset = !leaves.empty() && leaves[0].path == kPresetKey &&
                            leaves[0].comment != kDefaultOrigin &&
                            before[kPresetKey] != to_text(leaves[0].value);
  std::vector<std::string> overrides;
  for (const YamlLeaf& leaf : leaves) {
    const std::string value = to_text(leaf.value);
    const bool is_default = leaf.comment == kDefaultOrigin;
    const auto found = before.find(leaf.path);
    if (found == before.end() || (other_preset && !is_default) ? is_default : found->second == value)
      continue;
    overrides.push_back(leaf.path + "=" + value + (is_default ? " # " + leaf.comment : ""));
  }
  return overrides;
}

std::string annotation(const std::string& label, const std::string& value) {
  return "# " + label + ": " + to_text(YamlScalar{value, true}) + "\n";
}

std::string read_annotation(const std::string& yaml, const std::string& label) {
  const std::string mark = "\n# " + label + ": ";
  const std::size_t found = yaml.rfind(mark);
  if (found == std::string::npos) return "";
  const std::size_t begin = found + mark.size();
  try {
    return read_text(yaml.substr(begin, yaml.find('\n', begin) - begin)).value_or("");
  } catch (const Error&) {  // a damaged comment does not make the config invalid
    return "";
  }
}

}  // namespace lockstep
