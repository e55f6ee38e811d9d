#include "data/annotations/image_index.h"

#include <algorithm>
#include <filesystem>
#include <functional>
#include <tuple>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/annotations/annotations.h"
#include "data/image/split_folders.h"
#include "data/name_words.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

using PathParts = std::vector<std::string>;

/// Up to this many images of one name are all compared.
constexpr std::size_t kMostComparedNamesakes = 16;

PathParts path_parts(std::string_view path) {
  PathParts parts;
  for (const std::string_view part : split_at(path, "/\\")) {
    if (part == ".." && !parts.empty()) parts.pop_back();
    if (!part.empty() && part != "." && part != "..") parts.emplace_back(part);
  }
  return parts;
}

std::string image_stem_key(const std::string& file) { return to_lower_ascii(without_image_extension(file)); }

/// `directories` ends with a file name, which is ignored.
std::string image_place_key(const PathParts& directories, const PathParts& name) {
  std::string key;
  for (const PathParts* parts : {&directories, &name})
    for (std::size_t i = 0; i + 1 < parts->size(); ++i)
      if (!names_a_kind_of_file((*parts)[i])) key += (*parts)[i] + "/";
  return key + image_stem_key(name.back());
}

std::ptrdiff_t shared_start(const PathParts& one, const PathParts& other) {
  return std::ranges::mismatch(one, other).in1 - one.begin();
}

/// The number of directories in which the paths end alike.
std::ptrdiff_t shared_end(const PathParts& one, const PathParts& other) {
  return std::mismatch(one.rbegin() + 1, one.rend(), other.rbegin() + 1, other.rend()).first - one.rbegin() -
         1;
}

}  // namespace

SplitKind split_in_name(std::string_view name) {
  for (const std::string& word : name_words(name)) {
    if (word == "trainval") return SplitKind::train;
    if (word == "minival" || word == "eval") return SplitKind::validation;
    if (const SplitKind kind = split_kind(word); kind != SplitKind::none) return kind;
  }
  return SplitKind::none;
}

ImageIndex::ImageIndex(const ImageTree& tree)
    : root_(tree.path),
      working_directory_(std::filesystem::current_path().string()),
      root_parts_(absolute_parts(root_)) {
  tree.each([&](const ImageTree& here, const std::string& name) {
    const std::string path = here.path + "/" + name;
    by_stem_[image_stem_key(name)].push_back(paths_.size());
    by_place_[image_place_key({}, absolute_parts(path))].push_back(paths_.size());
    splits_.push_back(split_of_directories(path));
    present_splits_.insert(splits_.back());
    paths_.push_back(path);
  });
}

ImageIndex::Parts ImageIndex::absolute_parts(const std::string& path) const {
  return path_parts(path.starts_with('/') ? path : working_directory_ + "/" + path);
}

std::string ImageIndex::relative_path(std::size_t image) const {
  return paths_[image].substr(paths_[image].find_first_not_of('/', root_.size()));
}

SplitKind ImageIndex::split_of_directories(const std::string& file) const {
  const Parts parts = absolute_parts(file);
  if (shared_start(parts, root_parts_) < std::ssize(root_parts_)) return SplitKind::none;
  for (std::size_t i = parts.size(); i > root_parts_.size() + 1; --i)
    if (const SplitKind kind = split_in_name(parts[i - 2]); kind != SplitKind::none) return kind;
  return SplitKind::none;
}

const std::vector<std::size_t>* ImageIndex::namesakes(const Parts& name) const {
  if (name.empty()) return nullptr;
  auto found = by_stem_.find(image_stem_key(name.back()));
  if (found == by_stem_.end()) found = by_stem_.find(to_lower_ascii(name.back()));  // the stem of a.png.jpg
  return found == by_stem_.end() ? nullptr : &found->second;
}

bool ImageIndex::has_name(const std::string& name) const { return namesakes(path_parts(name)) != nullptr; }

const std::vector<std::size_t>* ImageIndex::candidates(const Parts& name, const Parts& origin) const {
  const std::vector<std::size_t>* const all = namesakes(name);
  if (all == nullptr || all->size() <= kMostComparedNamesakes) return all;
  const auto near = by_place_.find(image_place_key(origin, name));
  return near != by_place_.end() ? &near->second : all;
}

std::optional<std::size_t> ImageIndex::find(const std::string& name, const std::string& origin) const {
  const Parts wanted = path_parts(name), from = absolute_parts(origin);
  const std::vector<std::size_t>* const found = candidates(wanted, from);
  if (found == nullptr) return {};
  // The file of a single image is named after that image, not after a split.
  const bool per_image = from.back().starts_with(without_image_extension(wanted.back()) + ".");
  SplitKind expected = per_image ? SplitKind::none : split_in_name(from.back());
  if (expected == SplitKind::none) expected = split_of_directories(origin);
  using Score = std::tuple<std::ptrdiff_t, bool, bool, std::ptrdiff_t, std::ptrdiff_t, bool>;
  std::vector<std::pair<Score, std::size_t>> ranked;
  for (const std::size_t image : *found) {
    const Parts parts = absolute_parts(paths_[image]);
    const SplitKind own = splits_[image];
    // A namesake in another split must not replace a missing image.
    if (expected != SplitKind::none && own != SplitKind::none && own != expected &&
        present_splits_.contains(expected) && split_in_name(name) != own)
      continue;
    const bool usual_directory =
        parts.size() > 1 && has_word(parts[parts.size() - 2], {"images", "jpegimages"});
    ranked.emplace_back(Score{shared_end(wanted, parts), own == expected, parts.back() == wanted.back(),
                              shared_start(from, parts), shared_end(from, parts), usual_directory},
                        image);
  }
  if (ranked.empty()) return {};
  std::ranges::sort(ranked, std::greater<>());
  if (ranked.size() == 1 || ranked[0].first != ranked[1].first) return ranked[0].second;
  throw Error(Fault::data,
              fmt::format("'{}' in '{}' matches both '{}' and '{}'", excerpt(name), origin,
                          paths_[ranked[1].second], paths_[ranked[0].second]),
              "pass the directory of the annotated images as --input, or remove one of the images");
}

}  // namespace lockstep::data
