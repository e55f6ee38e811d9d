#include "data/numbers.h"

#include <algorithm>
#include <array>
#include <charconv>
#include <cmath>

#include <spdlog/fmt/fmt.h>

#include "core/config/boolean.h"

namespace lockstep::data {
namespace {

/// Between groups of three digits: blank, apostrophe, no-break, narrow and thin space, typographic
/// apostrophe.
constexpr std::array<std::string_view, 6> kGroupMarks{
    " ", "'", "\xc2\xa0", "\xe2\x80\xaf", "\xe2\x80\x89", "\xe2\x80\x99"};
constexpr std::array<std::string_view, 17> kMissingWords{"",     "NA",   "N/A",  "n/a",  "#N/A", "#NA",
                                                         "#NV",  "<NA>", "NaN",  "nan",  "-NaN", "-nan",
                                                         "NULL", "null", "None", "none", "?"};
constexpr std::string_view kMinusSign = "\xe2\x88\x92";

constexpr std::string_view kDigits = "0123456789";

std::size_t digits_at(std::string_view text) {
  return static_cast<std::size_t>(
      std::ranges::find_if_not(text, [](char c) { return c >= '0' && c <= '9'; }) - text.begin());
}

/// The digits of "1234" or "1,234,567"; false when it is neither.
bool ungroup(std::string_view whole, char comma, std::string& digits) {
  const std::size_t first = digits_at(whole);
  digits += whole.substr(0, first);
  const bool zero = whole.starts_with('0');
  whole.remove_prefix(first);
  if (whole.empty()) return first < 2 || !zero;
  const std::string_view mark = whole.substr(0, whole.find_first_of("0123456789"));
  const bool known =
      mark == std::string_view(&comma, 1) || std::ranges::find(kGroupMarks, mark) != kGroupMarks.end();
  if (!known || zero || first == 0 || first > 3) return false;
  while (whole.starts_with(mark) && digits_at(whole.substr(mark.size())) == 3) {
    digits += whole.substr(mark.size(), 3);
    whole.remove_prefix(mark.size() + 3);
  }
  return whole.empty();
}

}  // namespace

std::optional<double> number_in(std::string_view cell, char decimal) {
  const bool negative = cell.starts_with('-') || cell.starts_with(kMinusSign);
  if (cell.starts_with('-') || cell.starts_with('+')) cell.remove_prefix(1);
  if (cell.starts_with(kMinusSign)) cell.remove_prefix(kMinusSign.size());
  const std::string_view whole = cell.substr(0, cell.find_first_of(std::string("eE") + decimal));
  std::string plain, rest(cell.substr(whole.size()));
  if (!ungroup(whole, decimal == '.' ? ',' : '.', plain)) return {};
  if (rest.starts_with(decimal)) rest[0] = '.';
  if (plain.empty() && (!rest.starts_with('.') || digits_at(std::string_view(rest).substr(1)) == 0))
    return {};
  plain = (negative ? "-0" : "0") + plain + rest;
  double number = 0;
  const auto [end, failure] = std::from_chars(plain.data(), plain.data() + plain.size(), number);
  if (failure != std::errc() || end != plain.data() + plain.size() || !std::isfinite(number)) return {};
  return number;
}

bool is_missing_cell(std::string_view cell) {
  return std::ranges::find(kMissingWords, cell) != kMissingWords.end();
}

bool all_booleans(const std::vector<std::string>& texts) {
  return std::ranges::all_of(
      texts, [](const std::string& text) { return text.empty() || parse_boolean(text).has_value(); });
}

bool looks_like_date(std::string_view cell) {
  for (int part = 0; part < 3; ++part) {
    const std::size_t digits = digits_at(cell);
    if (digits == 0 || digits > 4) return false;
    cell.remove_prefix(digits);
    if (part < 2 && (cell.empty() || std::string_view("-/.").find(cell[0]) == std::string_view::npos))
      return false;
    if (part < 2) cell.remove_prefix(1);
  }
  return cell.empty() || cell[0] == ' ' || cell[0] == 'T';
}

std::string_view unit_in(std::string_view cell) {
  constexpr std::string_view kNumber = "0123456789.,+- ";
  const std::size_t first = cell.find_first_of(kDigits), last = cell.find_last_of(kDigits);
  if (first == std::string_view::npos) return {};
  if (cell.find_first_not_of(kNumber, first) < last) return {};
  const std::string_view before = cell.substr(0, first);
  const bool letters = std::ranges::any_of(before, [](char c) { return (c | 32) >= 'a' && (c | 32) <= 'z'; });
  if (letters) return {};  // "A1" is a code
  std::string_view unit = cell.substr(last + 1).empty() ? before : cell.substr(last + 1);
  while (unit.starts_with(' ')) unit.remove_prefix(1);
  return unit == "-" || unit == "+" ? std::string_view() : unit;
}

std::string to_lower_ascii(std::string_view text) {
  std::string small(text);
  for (char& c : small) c = c >= 'A' && c <= 'Z' ? static_cast<char>(c - 'A' + 'a') : c;
  return small;
}

std::string number_text(double number) { return fmt::format("{}", number == 0 ? 0.0 : number); }

std::vector<double> numbers_in(std::string_view text) {
  std::vector<double> numbers;
  const char* at = text.data();
  const char* const end = at + text.size();
  while (at < end) {
    if (std::string_view(", ;\t\n()[]").find(*at) != std::string_view::npos) {
      ++at;
      continue;
    }
    const auto [next, failure] = std::from_chars(at, end, numbers.emplace_back());
    if (failure != std::errc{}) return {};
    at = next;
  }
  return numbers;
}

}  // namespace lockstep::data
