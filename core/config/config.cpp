// A config: the keys given by file and --set, checked against the schema, and the scopes that read them.
#include "core/config/boolean.h"
#include "core/config/config_keys.h"

#include <algorithm>

#include "core/config/config_text.h"
#include "core/config/options.h"
#include "core/config/presets.h"
#include "core/config/setting_value.h"
#include "core/config/yaml_text.h"
#include "core/random.h"
#include "core/system/input_file.h"
#include "core/text.h"

namespace lockstep {
namespace {

/// A recipe that lists 10,000 data files of 100 letters is as large.
constexpr InputKind kConfigFile{.fault = Fault::config,
                                .what = "the config",
                                .hint = "check the path; `lockstep --help` lists the bundled configs",
                                .most_bytes = 1 << 20};

/// How a job is submitted is no part of a run: with another time limit it is the same run.
constexpr std::string_view kSubmission = "slurm";

/// Old Macs end lines by a carriage return alone, where yaml-cpp would end no comment.
std::string with_line_feeds(std::string text) {
  for (std::size_t at = text.find('\r'); at != std::string::npos; at = text.find('\r', at + 1))
    if (at + 1 == text.size() || text[at + 1] != '\n') text[at] = '\n';
  return text;
}

/// Origins that a comment can state.
bool is_kept_origin(const std::string& comment) {
  return comment == kDefaultOrigin || comment == kAutomaticOrigin || is_preset_origin(comment);
}

/// The given values of one section, by their keys within it.
GivenMap given_below(const GivenMap& given, const std::string& path, std::span<const Setting> settings) {
  GivenMap below;
  for (const Setting& setting : settings) {
    const auto found = given.find(path + "." + std::string(setting.key));
    if (found != given.end()) below.emplace(setting.key, found->second);
  }
  return below;
}

/// Adds or replaces one entry of a mapping. Returns false if `leaf` belongs to none.
bool apply_entry(const YamlLeaf& leaf, const KnownKeys& known, GivenMap& given) {
  const std::string key = known.mapping_of(leaf);
  if (key.empty()) return false;
  YamlValue list{YamlForm::list, {}};
  if (key != leaf.path) {
    const std::string name = leaf.path.substr(key.size() + 1);
    if (given.contains(key)) list.items = parse_yaml_value(given[key].value).items;
    std::erase_if(list.items, [&](const YamlScalar& item) {
      const std::string other = item.text.substr(0, item.text.find('='));
      return other == name || other.starts_with(name + ".") || name.starts_with(other + ".");
    });
    list.items.push_back({name + "=" + to_text(leaf.value), true});
    std::ranges::sort(list.items, {}, &YamlScalar::text);
  }
  given[key] = {to_text(list), leaf.origin};
  return true;
}

/// Replaces an alias in `key` by the name of its row, and selects what the alias implies.
void resolve_alias(const std::string& key, const KnownKeys& known, GivenMap& given) {
  if (known.at(key).setting != nullptr) return;
  if (const KindSchema& kind = *known.at(key).kind;
      names_own_class(kind, read_text(given[key].value).value_or(""))) {
    given[kind.kind + ".own.class"] = given[key];
    given[key].value = "own";
  }
  const std::span<const RowAlias> aliases = known.at(key).kind->aliases;
  const auto found = std::ranges::find(aliases, read_text(given[key].value).value_or(""), &RowAlias::alias);
  if (found == aliases.end()) return;
  given[key].value = found->name;
  if (found->implied.empty()) return;
  const std::string other = std::string(found->implied_kind) + ".name";
  Given& implied = given[other];
  const std::string before = read_text(implied.value).value_or("");
  if (!implied.value.empty() && before != found->implied && before != known.at(other).kind->fallback)
    throw Error(Fault::config,
                key + " '" + std::string(found->alias) + "' contradicts " + other + " '" + before + "'",
                "remove one of them, or set " + key + " to " + std::string(found->name));
  implied = {std::string(found->implied), given[key].origin};
}

void apply_file(const std::vector<YamlLeaf>& leaves, const KnownKeys& known, GivenMap& given) {
  for (const YamlLeaf& leaf : leaves) {
    if (apply_entry(leaf, known, given)) continue;
    const std::string key = known.key_of(leaf);
    if (key.empty()) continue;
    const auto [place, inserted] = given.emplace(key, Given{to_text(leaf.value), leaf.origin});
    if (!inserted) {
      throw Error(Fault::config,
                  leaf.origin + ": key '" + key + "' is given twice, first at " + place->second.origin,
                  "keep one of the two");
    }
    known.check(key, place->second);
    if (is_kept_origin(leaf.comment)) place->second.origin = leaf.comment;
  }
  for (const auto& [key, value] : given) resolve_alias(key, known, given);
}

void apply_overrides(const std::vector<std::string>& overrides, const KnownKeys& known, GivenMap& given) {
  for (const std::string& assignment : overrides) {
    const std::size_t mark = assignment.rfind(" # ");
    const std::string comment = mark == std::string::npos ? "" : assignment.substr(mark + 3);
    for (const YamlLeaf& leaf : override_leaves(assignment)) {
      if (apply_entry(leaf, known, given)) continue;
      const std::string key = known.key_of(leaf);
      if (key.empty()) continue;
      // Naming the same preset again, as a job script does at resume, must not undo the run's other settings.
      const bool other_preset = key == kPresetKey && given[key].value != to_text(leaf.value);
      given[key] = {to_text(leaf.value), is_kept_origin(comment) ? comment : leaf.origin};
      known.check(key, given[key]);
      resolve_alias(key, known, given);
      if (other_preset) expand_preset(known, true, given);
    }
  }
}

/// Every setting of a section that has no fallback must be given.
void require_given(const std::string& path, std::span<const Setting> settings, const GivenMap& given,
                   const std::string& origin) {
  for (const Setting& setting : settings) {
    const std::string key = path + "." + std::string(setting.key);
    if (setting.fallback == nullptr && !given.contains(key)) {
      throw Error(Fault::config, origin + ": '" + key + "' must be given", value_hint(setting, key));
    }
  }
}

const KindSchema& kind_of(const Schema& schema, std::string_view kind) {
  for (const KindSchema& each : schema.kinds) {
    if (each.kind == kind) return each;
  }
  throw Error(Fault::internal, "the config schema has no kind '" + std::string(kind) + "'");
}

const RowSchema& row_of(const KindSchema& kind, std::string_view name) {
  std::vector<std::string> names;
  for (const RowSchema& row : kind.rows) {
    if (row.name == name) return row;
    names.emplace_back(row.name);
  }
  throw unknown_name(kind.kind, name, names);
}

std::string scope_of(const KindSchema& kind, std::string_view name) {
  return kind.kind + "." + std::string(name);
}

}  // namespace

std::string read_config_text(const std::string& file) {
  InputKind kind = kConfigFile;
  if (file.ends_with(".py")) {
    kind.what = "the model file";
    kind.hint = "check the path";
  }
  std::string text = read_file(file, kind);
  if (text.find('\0') == std::string::npos) return with_line_feeds(std::move(text));
  throw Error(Fault::config,
              "cannot read " + std::string(kind.what) + " '" + file + "': it is not a text file",
              std::string(kind.hint));
}

Config Config::load(const std::string& file, const std::vector<std::string>& overrides, Schema schema) {
  return parse(read_config_text(file), file, overrides, std::move(schema));
}

Config Config::parse(const std::string& yaml, const std::string& origin,
                     const std::vector<std::string>& overrides, Schema schema) {
  Config config;
  config.schema_ = std::move(schema);
  const KnownKeys known(config.schema_);
  apply_file(yaml_leaves(yaml, origin), known, config.given_);
  expand_preset(known, false, config.given_);
  apply_overrides(overrides, known, config.given_);
  config.require_all(origin);
  return config.untracked();
}

Config Config::with(const std::vector<std::string>& overrides, const std::string& note) const {
  Config config = *this;
  apply_overrides(overrides, KnownKeys(config.schema_), config.given_);
  if (!note.empty()) config.notes_.push_back(note);
  return config;
}

void Config::require_all(const std::string& origin) const {
  for (const SectionSchema& section : schema_.sections)
    require_given(section.path, section.settings, given_, origin);
  for (const KindSchema& kind : schema_.kinds) {
    const std::string key = kind.kind + ".name";
    if (kind.fallback.empty() && !given_.contains(key)) {
      throw Error(Fault::config, origin + ": no " + kind.kind + " is chosen: '" + key + "' must be given",
                  "choose one of " + join_texts(kind.rows, ", ", &RowSchema::name));
    }
    const std::string name = part_name(kind.kind);
    require_given(scope_of(kind, name), row_of(kind, name).settings, given_, origin);
  }
}

Options Config::scope(const std::string& path, std::span<const Setting> settings) const {
  Options options(path, settings, given_below(given_, path, settings));
  options.reads_ = reads_;
  options.idle_reason_ = idle_reason_;
  return options;
}

Options Config::section(std::string_view path) const {
  for (const SectionSchema& each : schema_.sections) {
    if (each.path == path) return scope(each.path, each.settings);
  }
  throw Error(Fault::internal, "the config schema has no section '" + std::string(path) + "'");
}

std::string Config::part_name(std::string_view kind) const {
  mark_used(std::string(kind) + ".name");
  const auto found = given_.find(std::string(kind) + ".name");
  const KindSchema& schema = kind_of(schema_, kind);
  if (found == given_.end()) return schema.fallback;
  std::string names;
  for (const RowSchema& row : schema.rows) names += std::string(row.name) + "|";
  return boolean_choice(names, read_text(found->second.value).value_or(""));
}

Options Config::part(std::string_view kind) const { return part(kind, part_name(kind)); }

Options Config::part(std::string_view kind, std::string_view name) const {
  const KindSchema& schema = kind_of(schema_, kind);
  return scope(scope_of(schema, name), row_of(schema, name).settings);
}

std::vector<Config::Line> Config::in_force() const {
  std::vector<Line> lines;
  const auto add = [&](const std::string& scope, const Setting& setting) {
    const std::string key = scope + "." + std::string(setting.key);
    const auto found = given_.find(key);
    lines.push_back({key, setting.type,
                     found == given_.end() ? Given{fallback_text(setting), kDefaultOrigin} : found->second});
  };
  for (const SectionSchema& section : schema_.sections) {
    if (section.path == kSubmission) continue;
    for (const Setting& setting : section.settings) add(section.path, setting);
  }
  const Config quiet = untracked();
  for (const KindSchema& kind : schema_.kinds) {
    const std::string name = quiet.part_name(kind.kind);
    add(kind.kind, {"name", SettingType::text, name.c_str(), ""});
    for (const Setting& setting : row_of(kind, name).settings) add(scope_of(kind, name), setting);
  }
  return lines;
}

std::map<std::string, std::string> Config::values() const {
  std::map<std::string, std::string> all;
  for (const Line& line : in_force()) all[line.key] = canonical_text(line.type, line.given.value);
  return all;
}

std::vector<std::string> Config::changes_since(const Config& before) const {
  std::map<std::string, Line> old;
  for (const Line& line : before.in_force()) old.emplace(line.key, line);
  std::vector<std::string> changes;
  for (const Line& line : in_force()) {
    const auto found = old.find(line.key);
    if (found == old.end()) continue;
    const std::string& was = found->second.given.value;
    if (canonical_text(line.type, was) != canonical_text(line.type, line.given.value))
      changes.push_back(line.key + " " + was + ", now " + line.given.value);
  }
  return changes;
}

std::uint64_t Config::fingerprint() const {
  std::string text;
  for (const auto& [key, value] : values()) text += key + "=" + value + "\n";
  return name_hash(text);
}

}  // namespace lockstep
