// Is a given value what its table row declares: the type, and one of the choices?
#include <algorithm>
#include <limits>

#include "core/config/boolean.h"
#include "core/config/setting_value.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "core/system/path_text.h"
#include "core/text.h"

namespace lockstep {
namespace {

bool has_type(SettingType type, std::string_view text) {
  switch (type) {
    case SettingType::boolean:
      return read_boolean(text).has_value();
    case SettingType::integer:
      return read_integer(text).has_value();
    case SettingType::real:
      return read_real(text).has_value();
    case SettingType::text:
      return read_text(text).has_value();
    case SettingType::integers:
      return read_integers(text).has_value();
    case SettingType::reals:
      return read_reals(text).has_value();
    case SettingType::texts:
      return read_texts(text).has_value();
  }
  return false;
}

bool is_text(SettingType type) { return type == SettingType::text || type == SettingType::texts; }

bool is_range(std::string_view choices) { return choices.starts_with('[') || choices.starts_with('('); }

bool is_bound(const std::string& text) { return !text.empty() && text != "inf" && text != "-inf"; }

/// One end of "[0,inf)"; an empty or infinite bound is no bound.
double bound(const std::string& text, double unbounded, const Setting& setting) {
  if (!is_bound(text)) return unbounded;
  const auto value = read_real(text);
  if (!value) {
    throw Error(Fault::internal, "the range '" + std::string(setting.choices) + "' of '" +
                                     std::string(setting.key) + "' is malformed");
  }
  return *value;
}

/// Is `value` in "[0,1)", or one of "18|34|50"?
bool allowed(const Setting& setting, double value) {
  const std::string_view range = setting.choices;
  if (!is_range(range)) {
    const std::vector<std::string> listed = split_all(range, '|');
    return std::any_of(listed.begin(), listed.end(),
                       [&](const std::string& each) { return read_real(each) == value; });
  }
  const std::vector<std::string> ends = split_all(range.substr(1, range.size() - 2), ',');
  const double infinity = std::numeric_limits<double>::infinity();
  const double low = bound(ends.front(), -infinity, setting);
  const double high = bound(ends.back(), infinity, setting);
  const bool above = range.front() == '(' ? value > low : value >= low;
  return above && (range.back() == ')' ? value < high : value <= high);
}

/// All numbers of a scalar or a list; whole numbers are numbers too.
std::vector<double> numbers_of(const Setting& setting, std::string_view text) {
  if (is_list(setting.type)) return read_reals(text).value_or(std::vector<double>{});
  return {read_real(text).value_or(0.0)};
}

std::vector<std::string> words_of(const Setting& setting, std::string_view text) {
  if (is_list(setting.type)) return read_texts(text).value_or(std::vector<std::string>{});
  return {read_text(text).value_or("")};
}

void check_range(const Setting& setting, const Given& given, const std::string& full_key) {
  for (const double value : numbers_of(setting, given.value)) {
    if (allowed(setting, value)) continue;
    const bool listed = setting.choices.find('|') != std::string_view::npos;
    throw Error(Fault::config,
                given.origin + ": '" + full_key + "' must be " + (listed ? "one of " : "in ") +
                    std::string(setting.choices) + ", not " + excerpt(given.value),
                value_hint(setting, full_key));
  }
}

std::string cure_of(const Setting& setting, const std::string& word, const std::string& full_key) {
  if (is_list(setting.type) && word.find(',') != std::string::npos)
    return "write multiple values as a list, quoted for the shell: '" + full_key + "=[" + excerpt(word) +
           "]'";
  const std::string near = nearest(word, split_all(setting.choices, '|'));
  return near.empty() ? value_hint(setting, full_key) : "did you mean '" + near + "'?";
}

void check_words(const Setting& setting, const Given& given, const std::string& full_key) {
  const std::vector<std::string> choices = split_all(setting.choices, '|');
  for (const std::string& word : words_of(setting, given.value)) {
    if (std::ranges::find(choices, boolean_choice(setting.choices, word)) != choices.end()) continue;
    throw Error(Fault::config,
                given.origin + ": '" + full_key + "' must be one of " + std::string(setting.choices) +
                    ", not '" + excerpt(word) + "'",
                cure_of(setting, word, full_key));
  }
}

/// "[1,64]" gives " from 1 to 64", "(0,1]" gives " > 0 and <= 1"; empty when there is no bound.
std::string range_text(std::string_view range) {
  const std::vector<std::string> ends = split_all(range.substr(1, range.size() - 2), ',');
  const std::string& low = ends.front();
  const std::string& high = ends.back();
  const bool includes_low = range.front() == '[', includes_high = range.back() == ']';
  const std::string lower = is_bound(low) ? (includes_low ? " >= " : " > ") + low : "";
  const std::string upper = is_bound(high) ? (includes_high ? " <= " : " < ") + high : "";
  if (lower.empty() || upper.empty()) return lower + upper;
  return includes_low && includes_high ? " from " + low + " to " + high : lower + " and" + upper;
}

/// The values that a setting accepts: "an integer >= 1", "one of pad, drop".
std::string accepted_values(const Setting& setting) {
  const bool list = is_list(setting.type);
  if (setting.choices.empty()) return type_words(setting.type);
  if (setting.choices == kPath) return list ? "a list of paths" : "a path";
  if (is_range(setting.choices)) return type_words(setting.type) + range_text(setting.choices);
  return (list ? "a list with any of " : "one of ") + join_texts(split_all(setting.choices, '|'), ", ");
}

}  // namespace

std::string value_hint(const Setting& setting, const std::string& full_key) {
  return "set " + full_key + " to " + accepted_values(setting) +
         (is_list(setting.type) ? ", written as [..., ...]" : "");
}

void check_value(const Setting& setting, const Given& given, const std::string& full_key) {
  if (!has_type(setting.type, given.value)) {
    throw Error(Fault::config,
                given.origin + ": '" + full_key + "' takes " + type_words(setting.type) + ", not " +
                    excerpt(given.value),
                value_hint(setting, full_key));
  }
  if (setting.choices.empty() || setting.choices == kPath) return;
  if (is_text(setting.type)) {
    check_words(setting, given, full_key);
  } else {
    check_range(setting, given, full_key);
  }
}

}  // namespace lockstep
