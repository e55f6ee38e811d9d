#include "data/name_words.h"

#include <algorithm>
#include <cctype>

namespace lockstep::data {

std::vector<std::string> name_words(std::string_view name) {
  const auto is_letter = [](unsigned char c) { return std::isalpha(c) != 0 || c >= 0x80; };
  std::vector<std::string> words;
  unsigned char previous = ' ';
  for (const unsigned char c : name) {
    if (is_letter(c)) {
      if (!is_letter(previous) || (std::islower(previous) != 0 && std::isupper(c) != 0)) words.emplace_back();
      words.back() += static_cast<char>(std::tolower(c));
    }
    previous = c;
  }
  return words;
}

bool has_word(std::string_view name, std::initializer_list<std::string_view> words) {
  const auto own = name_words(name);
  return std::ranges::find_first_of(own, words) != own.end();
}

}  // namespace lockstep::data
