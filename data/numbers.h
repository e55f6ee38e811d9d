// What cells say: numbers as people and spreadsheets write them, "1234.5", "1,234.5", "1.234,5", "1 234,5",
// "-3e-4".
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::data {

/// The number that a cell spells when `decimal` ('.' or ',') parts off its decimals; none for anything else.
/// Thousands may be grouped by the other sign, by blanks or by apostrophes. "007" is a code, no number.
[[nodiscard]] std::optional<double> number_in(std::string_view cell, char decimal);

/// Whether a cell says that there is no value: it is empty, or "NA", "NaN", "null", "?", ... as pandas and
/// the UCI repository write it.
[[nodiscard]] bool says_missing(std::string_view cell);

/// Whether every non-empty text is a boolean. "NO" among country codes is not one.
[[nodiscard]] bool all_booleans(const std::vector<std::string>& texts);

/// Whether a cell looks like "2024-05-01", "1.5.24" or "5/1/2024", with or without a time behind it.
[[nodiscard]] bool looks_like_date(std::string_view cell);

/// What stands beside the number in a cell such as "12.5 kg" or "$3,000"; empty for anything else.
[[nodiscard]] std::string_view unit_in(std::string_view cell);

/// A word without its accented letters, whether the accent is part of the letter or, as macOS writes it, a
/// character behind it: both spellings leave the same.
[[nodiscard]] std::string without_accented(std::string_view word);

/// ASCII letters made small.
[[nodiscard]] std::string in_small_letters(std::string_view text);

/// The shortest text that reads back as this number.
[[nodiscard]] std::string number_text(double number);

}  // namespace lockstep::data
