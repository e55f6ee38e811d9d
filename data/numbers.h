// Parses table cells, including locale-specific numbers: "1234.5", "1,234.5", "1.234,5", "1 234,5", "-3e-4".
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::data {

/// Parses a number with the decimal separator `decimal` ('.' or ','); nullopt on failure. The thousands
/// separator may be the other character, a space or an apostrophe. "007" is an identifier, not a number.
[[nodiscard]] std::optional<double> number_in(std::string_view cell, char decimal);

/// Whether a cell is a missing value: empty, or "NA", "NaN", "null", "?", ... as in pandas and the UCI
/// repository.
[[nodiscard]] bool is_missing_cell(std::string_view cell);

/// Whether every non-empty text is a boolean. "NO" among country codes is not one.
[[nodiscard]] bool all_booleans(const std::vector<std::string>& texts);

/// Whether a cell looks like "2024-05-01", "1.5.24" or "5/1/2024", optionally followed by a time.
[[nodiscard]] bool looks_like_date(std::string_view cell);

/// The unit in a cell such as "12.5 kg" or "$3,000"; empty for anything else.
[[nodiscard]] std::string_view unit_in(std::string_view cell);

/// Converts ASCII letters to lower case.
[[nodiscard]] std::string to_lower_ascii(std::string_view text);

/// The shortest text that reads back as this number.
[[nodiscard]] std::string number_text(double number);

/// Parses a list of numbers, as attributes have them. The result is empty if the text is something else.
[[nodiscard]] std::vector<double> numbers_in(std::string_view text);

}  // namespace lockstep::data
