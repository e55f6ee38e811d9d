#include "data/text/label_text.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/excerpt.h"
#include "data/io/utf8.h"
#include "data/numbers.h"
#include "data/text/decomposition.h"

namespace lockstep::data {
namespace {

/// A byte that is not UTF-8 becomes this surrogate plus its value, as with Python's "surrogateescape".
constexpr char32_t kEscapedByte = 0xdc00;

CodePoint label_character(std::string_view text, std::size_t at) {
  const CodePoint found = code_point_at(text, at);
  return found.bytes > 0 ? found : CodePoint{kEscapedByte + static_cast<unsigned char>(text[at]), 1};
}

/// Unicode's property White_Space.
bool is_unicode_space(char32_t c) {
  return c == ' ' || (c >= '\t' && c <= '\r') || c == 0x85 || c == 0xa0 || c == 0x1680 ||
         (c >= 0x2000 && c <= 0x200a) || c == 0x2028 || c == 0x2029 || c == 0x202f || c == 0x205f ||
         c == 0x3000;
}

/// The soft hyphen, zero-width characters, direction marks, variation selectors and the byte-order mark.
bool has_no_width(char32_t c) {
  return c == 0xad || c == 0x34f || c == 0x61c || c == 0x180e || (c >= 0x200b && c <= 0x200f) ||
         (c >= 0x202a && c <= 0x202e) || (c >= 0x2060 && c <= 0x206f) || c == 0xfe0e || c == 0xfe0f ||
         c == 0xfeff;
}

/// Joiners change the shape of Arabic and Indic letters and of emoji, so there they are visible.
bool is_visible_joiner(char32_t c, char32_t previous) {
  const bool joins = (previous >= 0x600 && previous < 0xe00) || (previous >= 0x2600 && previous < 0x2c00) ||
                     (previous >= 0x1f000 && previous < 0x20000);
  return joins && (c == 0x200c || c == 0x200d);
}

/// Spells out the characters that make two labels differ.
std::string with_code_points(const std::string& label) {
  std::string shown;
  for (std::size_t at = 0; at < label.size();) {
    const auto [c, bytes] = label_character(label, at);
    const bool hidden = (c != ' ' && is_unicode_space(c)) || has_no_width(c) || (c >= 0x300 && c < 0x370);
    shown += hidden ? fmt::format("<U+{:04X}>", c) : label.substr(at, bytes);
    at += bytes;
  }
  return excerpt(shown);
}

}  // namespace

std::string_view trim_invisible(std::string_view text) {
  std::size_t first = text.size(), end = text.size();
  for (std::size_t at = 0; at < text.size();) {
    const auto [c, bytes] = label_character(text, at);
    if (!is_unicode_space(c) && !has_no_width(c)) {
      first = std::min(first, at);
      end = at + bytes;
    }
    at += bytes;
  }
  return text.substr(first, end - first);
}

std::string_view unpadded_cell(std::string_view cell) {
  const auto is_ascii = [](char c) { return static_cast<unsigned char>(c) < 0x80; };
  return cell.empty() || (is_ascii(cell.front()) && is_ascii(cell.back())) ? cell : trim_invisible(cell);
}

std::string visible_form(std::string_view label) {
  if (std::ranges::all_of(label, [](unsigned char c) { return c > ' ' && c < 0x80; }))
    return std::string(label);
  label = trim_invisible(label);
  std::u32string visible;
  for (std::size_t at = 0; at < label.size();) {
    const auto [c, bytes] = label_character(label, at);
    at += bytes;
    if (is_unicode_space(c)) {
      if (visible.back() != U' ') visible += U' ';
    } else if (!has_no_width(c) || is_visible_joiner(c, visible.back())) {
      visible += static_cast<char32_t>(c);
    }
  }
  std::string key;
  for (const char32_t c : decomposed(visible)) append_code_point(key, c);
  return key;
}

std::size_t find_label(const std::vector<std::string>& names, std::string_view label) {
  auto found = std::ranges::find(names, label);
  if (found == names.end()) found = std::ranges::find(names, visible_form(label), visible_form);
  return static_cast<std::size_t>(found - names.begin());
}

std::string caseless_form(std::string_view label) {
  const std::string visible = visible_form(label);
  return visible.size() < 3 ? visible : to_lower_ascii(visible);
}

std::size_t find_class(const std::vector<std::string>& names, std::string_view label) {
  if (const std::size_t found = find_label(names, label); found < names.size()) return found;
  return static_cast<std::size_t>(std::ranges::find(names, caseless_form(label), caseless_form) -
                                  names.begin());
}

std::vector<std::string> merged_classes(const std::vector<std::string>& names, bool keeps_case,
                                        std::vector<std::string>& notes) {
  LabelSpellings spellings;
  for (const std::string& name : names) spellings.add(name);
  if (const std::string text = spellings.difference(); !text.empty())
    notes.push_back(text + ", and are treated as one class");
  const auto key = keeps_case ? visible_form : caseless_form;
  std::map<std::string, std::string> kept;  // the shortest spelling, preferably in lower case
  for (const std::string& name : names) {
    std::string& best = kept[key(name)];
    const std::string& own = spellings.preferred(name);
    if (best.empty() || std::pair(own.size(), best) < std::pair(best.size(), own)) best = own;
  }
  std::vector<std::string> merged;
  std::ranges::copy_if(names, std::back_inserter(merged),
                       [&](const std::string& name) { return kept[key(name)] == name; });
  const auto other = std::ranges::find_if(
      names, [&](const std::string& name) { return kept[key(name)] != spellings.preferred(name); });
  if (other != names.end())
    notes.push_back(
        fmt::format("{} class name(s) differ from another only in letter case, and are merged, such as '{}' "
                    "with '{}'; --keep-case keeps them apart",
                    spellings.size() - kept.size(), excerpt(*other), excerpt(kept[key(*other)])));
  return merged;
}

bool LabelSpellings::add(const std::string& label) {
  const auto [entry, is_new] = preferred_.try_emplace(visible_form(label), label);
  std::string& best = entry->second;
  if (label == best) return is_new;
  // A tab sorts before a space, so the greater of two equally long spellings is the plainer one.
  const bool plainer = label.size() < best.size() || (label.size() == best.size() && label > best);
  const std::string other = plainer ? std::exchange(best, label) : label;
  if (variant_.empty()) variant_ = other;
  return false;
}

const std::string& LabelSpellings::preferred(const std::string& label) const {
  return preferred_.at(visible_form(label));
}

std::string LabelSpellings::difference() const {
  if (variant_.empty()) return {};
  return fmt::format("'{}' and '{}' differ only in invisible characters or Unicode form",
                     with_code_points(variant_), with_code_points(preferred(variant_)));
}

}  // namespace lockstep::data
