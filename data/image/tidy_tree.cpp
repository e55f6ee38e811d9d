#include "data/image/tidy_tree.h"

#include <algorithm>
#include <iterator>
#include <map>

#include <spdlog/fmt/fmt.h>

#include "data/image/split_folders.h"
#include "data/image/square_image.h"
#include "data/name_words.h"

namespace lockstep::data {
namespace {

std::vector<std::string> folder_names(const ImageTree& tree) {
  std::vector<std::string> names;
  for (const ImageTree& folder : tree.folders) names.push_back(folder.name);
  return names;
}

/// "part1.zip" often holds only a directory "part1".
const ImageTree& content_of(const ImageTree& part) {
  const bool wraps = part.folders.size() == 1 && part.images.empty() && part.folders[0].name == part.name;
  return wraps ? part.folders[0] : part;  // NOLINT(bugprone-return-const-ref-from-parameter): no temporaries
}

/// Returns the subdirectory `name`, which is created with `path` if there is none.
ImageTree& folder_in(ImageTree& tree, const std::string& name, const std::string& path) {
  const auto found = std::ranges::lower_bound(tree.folders, name, {}, &ImageTree::name);
  if (found != tree.folders.end() && found->name == name) return *found;
  return *tree.folders.insert(found, {.name = name, .path = path, .folders = {}, .images = {}});
}

/// `base` is the directory that contains all parts.
void merge_tree(const ImageTree& from, ImageTree& into, const std::string& base) {
  const std::string directory = (from.path + "/").substr(base.size() + 1);
  for (const std::string& image : from.images) into.images.push_back(directory + image);
  for (const ImageTree& folder : from.folders) merge_tree(folder, folder_in(into, folder.name, base), base);
}

/// Whether directories whose names differ only in their numbers are the parts of one dataset. Numbered
/// directories without such a word are often classes, but numbered archives rarely have subdirectories then.
bool are_parts(const std::vector<const ImageTree*>& folders, bool are_archives) {
  const std::string& name = folders.front()->name;
  const auto has_folders = [](const ImageTree* each) {
    return !content_of(*each).folders.empty() && content_of(*each).images.empty();
  };
  if (folders.size() < 2 || !std::ranges::all_of(folders, has_folders)) return false;
  const auto has_the_same_class = [&](const ImageTree* each) {
    const std::vector<ImageTree>& below = content_of(*each).folders;
    return below.size() == 1 && below[0].folders.empty() &&
           below[0].name == content_of(*folders.front()).folders[0].name;
  };
  if (split_word_in(name).empty() && std::ranges::all_of(folders, has_the_same_class)) return false;
  if (has_word(name, {"part", "parts", "vol", "volume", "chunk", "shard", "batch"})) return true;
  const bool may_be_class = name_words(name).empty() || has_word(name, {"n", "class", "label", "category"});
  return (are_archives || !split_word_in(name).empty()) && !may_be_class;
}

void merge_parts(ImageTree& tree, std::vector<std::string>& notes) {
  std::map<std::vector<std::string>, std::vector<const ImageTree*>> alike;
  for (const ImageTree& folder : tree.folders) alike[name_words(folder.name)].push_back(&folder);
  ImageTree merged{.name = tree.name, .path = tree.path, .folders = {}, .images = tree.images};
  std::vector<std::string> parts;
  for (const auto& [words, folders] : alike) {
    if (!are_parts(folders, tree.has_archives)) continue;
    const std::string split = split_word_in(folders.front()->name);
    for (const ImageTree* const part : folders) {
      merge_tree(content_of(*part), split.empty() ? merged : folder_in(merged, split, tree.path), tree.path);
      parts.push_back(part->name);
    }
  }
  if (parts.empty()) return;
  for (const ImageTree& folder : tree.folders)
    if (std::ranges::count(parts, folder.name) == 0)
      merge_tree(folder, folder_in(merged, folder.name, tree.path), tree.path);
  tree.folders = std::move(merged.folders);
  notes.push_back(
      fmt::format("merged the parts of '{}', which are not classes: {}; if they are, put them into "
                  "directories named class1, class2 and so on",
                  tree.path, abbreviated_list(parts)));
}

/// Whether all of `copy` is also in `tree` by name, and the first and last image of each directory by
/// content.
bool is_contained(const ImageTree& copy, const ImageTree& tree) {
  const auto is_equal = [&](const std::string& image) {
    return read_image(copy.path + "/" + image) == read_image(tree.path + "/" + image);
  };
  return std::ranges::includes(tree.images, copy.images) &&
         (copy.images.empty() || (is_equal(copy.images.front()) && is_equal(copy.images.back()))) &&
         std::ranges::all_of(copy.folders, [&](const ImageTree& folder) {
           const auto same = std::ranges::find(tree.folders, folder.name, &ImageTree::name);
           return same != tree.folders.end() && &*same != &copy && is_contained(folder, *same);
         });
}

void remove_copy(ImageTree& tree, std::vector<std::string>& notes) {
  const std::vector<std::string> no_classes;
  const auto copy = std::ranges::find_if(tree.folders, [&](const ImageTree& folder) {
    const ImageTree& inner = unwrapped(folder, no_classes);
    return inner.folders.size() > 1 && split_word_in(folder.name).empty() && is_contained(inner, tree);
  });
  if (copy == tree.folders.end()) return;
  notes.push_back(fmt::format("skipped '{}', which is a copy of the directories beside it", copy->path));
  tree.folders.erase(copy);
}

/// Classes such as "subject1" and "subject2" may really be parts, if both have "cat" and one has "dog".
void note_possible_parts(const ImageTree& tree, std::vector<std::string>& notes) {
  std::vector<std::string> names;
  for (const ImageTree& each : tree.folders)
    if (split_word_in(each.name).empty())
      std::ranges::move(folder_names(content_of(each)), std::back_inserter(names));
  std::ranges::sort(names);
  const auto repeats = std::ranges::unique(names);
  if (repeats.empty() || repeats.begin() - names.begin() < 2) return;
  names.erase(repeats.begin(), repeats.end());
  notes.push_back(fmt::format(
      "the directories {} have the subdirectories {}; if those are the classes, rename the former to "
      "part1, part2 and so on",
      abbreviated_list(folder_names(tree)), abbreviated_list(names)));
}

}  // namespace

void tidy_tree(ImageTree& tree, bool has_labels, std::vector<std::string>& notes) {
  if (tree.numbered) return;
  remove_copy(tree, notes);
  merge_parts(tree, notes);
  if (!has_labels) note_possible_parts(tree, notes);
  // Below a class, nothing matters.
  for (ImageTree& folder : tree.folders)
    if (tree.folders.size() == 1 || !split_word_in(folder.name).empty()) tidy_tree(folder, has_labels, notes);
}

}  // namespace lockstep::data
