#include "data/split_names.h"

#include <array>
#include <cctype>
#include <utility>

namespace lockstep::data {
namespace {

/// Longer words first: "validation" is not "val" and "idation".
constexpr std::array<std::pair<std::string_view, SplitKind>, 12> kWords{
    {{"training", SplitKind::train},
     {"train", SplitKind::train},
     {"validation", SplitKind::validation},
     {"validate", SplitKind::validation},
     {"valid", SplitKind::validation},
     {"val", SplitKind::validation},
     {"development", SplitKind::validation},
     {"devel", SplitKind::validation},
     {"dev", SplitKind::validation},
     {"testing", SplitKind::test},
     {"test", SplitKind::test},
     {"tst", SplitKind::test}}};

/// Letters and digits in lower case: "Test_Set" is "testset".
std::string plain(std::string_view name) {
  std::string letters;
  for (const char c : name) {
    const auto byte = static_cast<unsigned char>(c);
    if (std::isalnum(byte) != 0) letters += static_cast<char>(std::tolower(byte));
  }
  return letters;
}

std::string_view without_set(std::string_view name) {
  for (const std::string_view word : {"set", "data", "split"}) {
    if (name.ends_with(word)) name.remove_suffix(word.size());
  }
  return name;
}

}  // namespace

SplitKind split_kind(std::string_view name) {
  const std::string letters = plain(name);
  for (const auto& [word, kind] : kWords) {
    if (without_set(letters) == word) return kind;
  }
  return SplitKind::none;
}

std::string_view split_name(SplitKind kind) {
  constexpr std::array<std::string_view, 4> kNames{"", "train", "validation", "test"};
  return kNames.at(static_cast<std::size_t>(kind));
}

SplitTensorName parse_tensor_name(std::string_view name) {
  const std::string letters = plain(name);
  for (const auto& [word, kind] : kWords) {
    std::string_view rest = letters;
    if (rest.size() > word.size() && rest.ends_with(word)) {
      rest.remove_suffix(word.size());
    } else if (rest.size() > word.size() && rest.starts_with(word)) {
      rest.remove_prefix(word.size());
      if (rest.size() > 3 && rest.starts_with("set")) rest.remove_prefix(3);
    } else {
      continue;
    }
    return {kind, std::string(rest)};
  }
  return {SplitKind::none, letters};
}

}  // namespace lockstep::data
