// Finds the settings that the user has given, but that no part of the run has used.
#include "core/config/config_keys.h"
#include "core/config/config_text.h"
#include "core/config/options.h"
#include "core/config/presets.h"
#include "core/config/setting_reads.h"
#include "core/config/setting_value.h"

namespace lockstep {
namespace {

/// Gives the reason for a key that nothing has read.
void explain_unread(const Config& config, const KnownKey& key, UnusedSetting& unused) {
  const std::string selected = key.row == nullptr ? "" : config.untracked().part_name(key.kind->kind);
  const std::string_view meaning = key.setting == nullptr ? "" : key.setting->meaning;
  if (key.row != nullptr && selected != key.row->name) {
    unused.reason = "the " + key.kind->kind + " in use is '" + selected + "'";
    unused.is_certain = selected != "auto";  // which may yet select this row
  } else {
    unused.reason = "nothing in this run uses it";
    if (!meaning.empty()) unused.reason += " (" + std::string(meaning.substr(0, meaning.find(';'))) + ")";
  }
}

bool has_default_value(const KnownKey& key, const Given& given) {
  if (key.setting == nullptr) return read_text(given.value) == key.kind->fallback;
  return key.setting->fallback != nullptr &&
         canonical_text(key.setting->type, given.value) ==
             canonical_text(key.setting->type, fallback_text(*key.setting));
}

}  // namespace

Config Config::untracked() const {
  Config copy = *this;
  copy.reads_ = std::make_shared<SettingReads>();
  return copy;
}

Config Config::used_if(bool condition, const std::string& otherwise) const {
  Config copy = *this;
  if (!condition && copy.idle_reason_.empty()) copy.idle_reason_ = otherwise;
  return copy;
}

void Config::mark_used(const std::string& key) const {
  if (reads_ && given_.contains(key)) reads_->add(key, idle_reason_);
}

void Config::mark_used(const Config& copy) const {
  if (reads_ && copy.reads_) reads_->add(*copy.reads_);
}

std::vector<UnusedSetting> Config::unused() const {
  const KnownKeys known(schema_);
  std::vector<UnusedSetting> all;
  for (const auto& [key, given] : given_) {
    // A preset takes effect while the config is parsed.
    if (given.origin == kAutomaticOrigin || is_preset_origin(given.origin) || key == kPresetKey) continue;
    const bool is_default = has_default_value(known.at(key), given);
    const std::optional<std::string> reason = reads_->reason(key);
    if ((reason && reason->empty()) || (is_default && given.origin == kDefaultOrigin)) continue;
    all.push_back({key, given.origin, reason.value_or(""), is_default, reason.has_value()});
    if (!reason) explain_unread(*this, known.at(key), all.back());
  }
  return all;
}

}  // namespace lockstep
