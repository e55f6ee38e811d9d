// Finds the splits of a Gathering in the names of its directories, files and matches.
#include <algorithm>
#include <filesystem>
#include <set>

#include <spdlog/fmt/fmt.h>

#include "data/image/split_folders.h"
#include "data/import/gathering.h"

namespace lockstep::data {
namespace {

/// The names that the matches have in one position, such as that of their files or of the first wildcard.
class SplitNames {
 public:
  void add(const std::string& name) {
    std::string split = split_word_in(name);
    (split.empty() ? others_ : splits_).insert(split.empty() ? name : split);
    by_match_.push_back(std::move(split));
  }

  /// One 'train' among several other names is more likely a class.
  [[nodiscard]] bool may_select_splits() const { return others_.size() < 2 || has_held_out(); }
  [[nodiscard]] bool are_no_classes() const {
    return others_.empty() || (has_train() && has_held_out() && others_.size() < 2);
  }
  [[nodiscard]] bool varies() const { return splits_.size() + others_.size() > 1; }
  /// The names that denote no split, beside one that says 'train'.
  [[nodiscard]] std::vector<std::string> unknown() const {
    return has_train() ? std::vector(others_.begin(), others_.end()) : std::vector<std::string>();
  }
  [[nodiscard]] SplitKind kind(std::size_t match) const {
    if (by_match_[match] != "eval") return split_kind(by_match_[match]);
    return splits_.contains("test") ? SplitKind::validation : SplitKind::test;
  }

 private:
  [[nodiscard]] bool has_train() const { return splits_.contains("train"); }
  [[nodiscard]] bool has_held_out() const { return splits_.size() > splits_.count("train"); }

  std::vector<std::string> by_match_;
  std::set<std::string> splits_, others_;
};

}  // namespace

void Gathering::assign_splits(bool names_are_classes) {
  constexpr std::size_t kFirstWord = 2;  // after the directory and the file
  std::vector<SplitNames> positions(kFirstWord + matches_.front().words.size());
  for (const Match& match : matches_) {
    const std::filesystem::path file(files_[match.file]);
    positions[0].add(file.parent_path().filename());
    positions[1].add(file.filename());
    for (std::size_t word = 0; word < match.words.size(); ++word)
      positions[kFirstWord + word].add(match.words[word]);
  }
  while (class_word_ + kFirstWord + 1 < positions.size() &&
         positions[kFirstWord + class_word_].are_no_classes())
    ++class_word_;
  if (names_are_classes)
    positions.erase(positions.begin() +
                    static_cast<std::ptrdiff_t>(std::min(kFirstWord + class_word_, positions.size() - 1)));
  if (!positions.front().varies()) positions.erase(positions.begin());
  for (const SplitNames& names : positions)
    if (!names.unknown().empty())
      notes_.push_back(
          fmt::format("these names denote no split, so they do not hold samples out of training: {}",
                      abbreviated_list(names.unknown())));
  for (std::size_t match = 0; match < matches_.size(); ++match) {
    SplitKind kind = SplitKind::none;
    for (const SplitNames& names : positions)
      if (names.may_select_splits() && names.kind(match) != SplitKind::none) kind = names.kind(match);
    splits_.insert(splits_.end(), static_cast<std::size_t>(matches_[match].rows), kind);
  }
  const bool has_splits = std::ranges::count(splits_, SplitKind::train) > 0;
  if (!has_splits && std::ranges::count(splits_, splits_.front()) < std::ssize(splits_))
    notes_.emplace_back(
        "some names suggest a test or validation split, but none says 'train': all matches are training "
        "data");
  for (SplitKind& kind : splits_)
    if (!has_splits || kind == SplitKind::none) kind = SplitKind::train;
}

}  // namespace lockstep::data
