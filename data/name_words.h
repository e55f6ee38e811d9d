// Splits the name of a column or a file into words, so that "PassengerId" contains "id" and "paid" does not.
#pragma once

#include <initializer_list>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::data {

/// Lower-case words. Punctuation, digits and a change from lower to upper case separate them.
[[nodiscard]] std::vector<std::string> name_words(std::string_view name);

/// Whether `name` contains one of `words`.
[[nodiscard]] bool has_word(std::string_view name, std::initializer_list<std::string_view> words);

}  // namespace lockstep::data
