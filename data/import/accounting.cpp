#include "data/import/accounting.h"

#include <fnmatch.h>

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <set>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/excerpt.h"
#include "data/image/split_folders.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

/// The split words in the components of a path, with their components.
std::map<std::string, std::string> split_words_of(const std::string& path) {
  std::map<std::string, std::string> words;
  for (const std::filesystem::path& name : std::filesystem::path(path))
    if (std::string word = split_word_in(name); !word.empty()) words[name] = std::move(word);
  return words;
}

/// Whether the pattern matches consecutive components. The colon after a file's name ends a component too.
bool matches_components(const std::string& pattern, std::string path) {
  for (std::size_t at = 0; (at = path.find(":/", at)) != std::string::npos;) path.erase(at, 1);
  const std::string anywhere =
      (pattern.starts_with('/') ? "*" : "*/") + pattern + (pattern.ends_with('/') ? "*" : "/*");
  return ::fnmatch(anywhere.c_str(), ("/" + path + "/").c_str(), 0) == 0;
}

}  // namespace

void SkippedInputs::add(const std::string& reason, const std::string& path, const std::string& action) {
  ++reasons_.try_emplace({action, reason}, 0, path).first->second.first;
}

Written SkippedInputs::report(Written written) const {
  for (const auto& [reason, found] : reasons_)
    written.notes.push_back(
        fmt::format("{} {} {}, such as '{}'", reason.first, found.first, reason.second, found.second));
  return written;
}

std::vector<std::string> input_files(const std::vector<std::string>& patterns, SkippedInputs& skipped,
                                     GlobOrder order) {
  std::vector<std::string> files;
  for (const std::string& pattern : patterns) {
    const auto is_unnamed_system = [&](const std::filesystem::path& name) {
      return is_system_name(name) && pattern.find(name.string()) == std::string::npos;
    };
    const std::size_t before = files.size();
    for (const std::string& path : expand_globs({pattern}, order)) {
      if (std::ranges::any_of(std::filesystem::path(path), is_unnamed_system)) {
        skipped.add("hidden or system file(s)", path);
      } else {
        files.push_back(path);
      }
    }
    // glob() passes over a broken link in the place of a directory.
    for (auto folder = std::filesystem::path(pattern).parent_path();
         folder.string().find('*') != std::string::npos; folder = folder.parent_path())
      for (const std::string& path : expand_globs({folder}))
        if (std::error_code failure; !std::filesystem::exists(path, failure))
          throw Error(Fault::data, "the link '" + path + "' leads nowhere",
                      "restore its target, or remove it");
    if (files.size() == before)
      throw Error(Fault::data, "'" + pattern + "' matches only hidden and system files", "check the path");
  }
  return files;
}

Error unclear_split(const std::string& path, const std::string& problem) {
  return {
      Fault::config, fmt::format("the path '{}' {}", path, problem),
      "state the splits with patterns for parts of the paths: --splits '[test=PATTERN, validation=PATTERN]'; "
      "to train on everything, use --splits '[train=*]'"};
}

std::vector<SplitKind> splits_in_paths(const std::vector<std::string>& paths, SkippedInputs& skipped) {
  std::map<std::string, std::size_t> uses;
  for (const std::string& path : paths)
    for (const auto& [name, word] : split_words_of(path)) ++uses[name];
  std::set<std::string> all;
  for (const auto& [name, count] : uses)
    if (count < paths.size()) all.insert(split_word_in(name));
  const SplitKind eval = all.contains("test") ? SplitKind::validation : SplitKind::test;
  std::vector<SplitKind> splits;
  for (const std::string& path : paths) {
    std::set<SplitKind> own;
    for (const auto& [name, word] : split_words_of(path))
      if (uses[name] < paths.size()) own.insert(word == "eval" ? eval : split_kind(word));
    if (own.size() > 1) throw unclear_split(path, "names two different splits");
    if (own.empty() && all.contains("train")) skipped.add("path(s) that name no split", path, "training on");
    splits.push_back(own.empty() ? SplitKind::train : *own.begin());
  }
  const auto held = std::ranges::find_if(splits, [](SplitKind each) { return each != SplitKind::train; });
  if (held == splits.end() || all.contains("train")) return splits;
  // Names such as test1 and test2 are the user's whole input, whatever it is for.
  if (std::ranges::count(splits, *held) == std::ssize(splits))
    return std::vector(paths.size(), SplitKind::train);
  throw unclear_split(paths[static_cast<std::size_t>(held - splits.begin())],
                      fmt::format("suggests a {} split, but no other path says 'train'", split_name(*held)));
}

std::vector<SplitKind> stated_splits(const std::vector<std::string>& paths, const Options& settings,
                                     SkippedInputs& skipped) {
  std::vector<SplitKind> splits(paths.size(), SplitKind::none);
  SplitKind rest = SplitKind::train;
  for (const std::string& rule : settings.texts("splits")) {
    const std::size_t equals = rule.find('=');
    const SplitKind kind = equals == std::string::npos ? SplitKind::none : split_kind(rule.substr(0, equals));
    if (kind == SplitKind::train) rest = SplitKind::none;
    bool is_used = false;
    for (std::size_t i = 0; kind != SplitKind::none && i < paths.size(); ++i) {
      if (splits[i] != SplitKind::none || !matches_components(rule.substr(equals + 1), paths[i])) continue;
      splits[i] = kind;
      is_used = true;
    }
    if (!is_used)
      throw Error(
          Fault::config,
          fmt::format("'{}' in --splits selects nothing new among paths such as '{}'", rule, paths.back()),
          "write train=, validation= or test= and a pattern for whole names in the path; the first match "
          "applies");
  }
  for (std::size_t i = 0; i < paths.size(); ++i) {
    if (splits[i] == SplitKind::none) splits[i] = rest;
    if (splits[i] == SplitKind::none) skipped.add("input(s) that no pattern of --splits matches", paths[i]);
  }
  if (std::ranges::count(splits, SplitKind::train) > 0) return splits;
  throw Error(Fault::config, "--splits leaves no training data", "use narrower patterns");
}

void skip_repeats(const std::vector<std::string>& paths, const std::vector<std::string>& identities,
                  std::vector<SplitKind>& splits, SkippedInputs& skipped) {
  std::map<std::string_view, std::size_t> kept;
  for (std::size_t i = 0; i < paths.size(); ++i) {
    if (splits[i] == SplitKind::none) continue;
    const auto [first, is_new] = kept.try_emplace(identities[i], i);
    if (is_new) continue;
    const std::size_t repeat = splits[i] > splits[first->second] ? std::exchange(first->second, i) : i;
    splits[repeat] = SplitKind::none;
    skipped.add("link(s) or repeated name(s) of another input", paths[repeat]);
  }
}

void require_plausible_classes(std::vector<std::int32_t> labels, const std::vector<std::string>& names,
                               const Options& settings) {
  std::ranges::sort(labels);
  require_plausible_classes(std::ssize(labels), std::ranges::unique(labels).begin() - labels.begin(), names,
                            settings);
}

void require_plausible_classes(std::int64_t samples, std::int64_t classes,
                               const std::vector<std::string>& names, const Options& settings) {
  constexpr std::int64_t kFewestSamples = 11;  // a small test may have one sample of each digit
  if (settings.text("task") == "classes") return;
  const auto is_fraction = [](const std::string& name) {
    const auto number = number_in(name, '.');
    return number && *number != std::floor(*number);
  };
  const auto is_number_or_blank = [](const std::string& name) {
    return number_in(name, '.') || is_missing_cell(name);
  };
  const std::ptrdiff_t fractions = std::ranges::count_if(names, is_fraction);
  const bool are_numbers =
      2 * fractions > std::ssize(names) || (std::ranges::all_of(names, is_number_or_blank) &&
                                            (fractions > 0 || std::ranges::count(names, "") > 0));
  if (are_numbers)
    throw Error(Fault::config,
                fmt::format("numbers would become classes: {}", excerpt(abbreviated_list(names))),
                "for regression, store the target as numbers and use --task numbers; to keep the classes, "
                "add --task classes");
  if (samples < kFewestSamples || 4 * classes <= 3 * samples) return;
  throw Error(Fault::config,
              fmt::format("the target gives {} classes for {} samples{}", classes, samples,
                          names.empty() ? "" : ": " + excerpt(abbreviated_list(names, 3))),
              "select another target (in --tensors, label=*/ is the directory of each file); if these are "
              "the classes, add --task classes");
}

}  // namespace lockstep::data
