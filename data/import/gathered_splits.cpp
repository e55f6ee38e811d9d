// Decides which split each match of a Gathering belongs to, and which matches are left out.
#include <algorithm>
#include <filesystem>
#include <set>

#include "data/image/split_folders.h"
#include "data/import/gathering.h"

namespace lockstep::data {

/// The first wildcard whose names are not those of splits. One 'train' among other names is a class.
std::size_t Gathering::find_class_word() const {
  std::size_t word = 0;
  for (; word + 1 < matches_.front().words.size(); ++word) {
    std::set<std::string> splits, others;
    for (const Match& match : matches_) {
      const std::string split = split_word_in(match.words[word]);
      (split.empty() ? others : splits).insert(split.empty() ? match.words[word] : split);
    }
    const bool has_train_and_more = splits.contains("train") && splits.size() > 1;
    if (others.size() > (has_train_and_more ? 1 : 0)) break;
  }
  return word;
}

/// The names that may denote a match's split: those of its path, but for one that is its class.
std::string Gathering::split_path(const Match& match, const std::vector<std::string>& sources) const {
  const bool is_class = std::ranges::count(sources, kMatchedName) > 0;
  const std::filesystem::path file(files_[match.file]);
  std::filesystem::path path = file.parent_path();
  if (std::ranges::count(sources, kDirectoryName) > 0) path = path.parent_path();
  if (!is_class || !match.words.empty()) path /= file.filename();
  for (std::size_t word = 0; word < match.words.size(); ++word)
    if (!is_class || word != class_word_) path /= match.words[word];
  return path;
}

void Gathering::assign_splits(const std::vector<std::string>& sources, SkippedInputs& skipped) {
  class_word_ = find_class_word();
  std::vector<std::string> names, paths, identities;
  for (const Match& match : matches_) {
    names.push_back(name_of_match(match, lead_));
    paths.push_back(split_path(match, sources));
    std::string& identity = identities.emplace_back();
    for (const std::string& source : sources)
      identity += names_dataset(source) ? file_of(match).identity(with_words(source, match.words))
                                        : constant_text(match, source);
  }
  std::vector<SplitKind> splits =
      settings_.given("splits") ? stated_splits(names, settings_, skipped) : splits_in_paths(paths, skipped);
  skip_repeats(names, identities, splits, skipped);
  for (std::size_t i = 0; i < matches_.size(); ++i) matches_[i].split = splits[i];
  std::erase_if(matches_, [](const Match& match) { return match.split == SplitKind::none; });
}

std::vector<ImportPart> Gathering::parts() const {
  std::vector<ImportPart> all;
  for (const Match& match : matches_)
    all.push_back({name_of_match(match, lead_), match.rows, match.split, sample_axes_ == 0});
  return all;
}

}  // namespace lockstep::data
