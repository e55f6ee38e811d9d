#include "data/image/split_folders.h"

#include <algorithm>
#include <array>
#include <map>
#include <span>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/name_words.h"
#include "data/split_names.h"

namespace lockstep::data {
namespace {

/// Of "eval", which is the test split for some people; beside a test split it is validation.
constexpr std::string_view kEither = "eval";
/// Words that say nothing more.
constexpr std::array<std::string_view, 10> kFillers{"set",   "data", "dataset", "split",  "images",
                                                    "image", "imgs", "img",     "folder", "pictures"};
constexpr std::array<std::string_view, 14> kKindsOfFile{
    "images",      "image", "imgs",   "img",        "jpegimages", "pictures", "photos",
    "annotations", "masks", "labels", "annotation", "trimaps",    "mask",     "label"};

struct Meaning {
  std::string split;  ///< empty: the name means none
  std::string rest;   ///< other words of the name: "seg" of "seg_train"
};

Meaning meaning_of(const std::string& name) {
  Meaning meaning;
  for (const auto& word : name_words(name)) {
    const bool either = word == kEither || word == "evaluation";
    const std::string_view split = either ? kEither : split_name(split_kind(word));
    if (!split.empty() && meaning.split.empty()) {
      meaning.split = split;
    } else if (std::ranges::find(kFillers, word) == kFillers.end()) {
      meaning.rest += word + " ";
    }
  }
  return meaning;
}

/// Two folders of one split can't be told apart.
void add(std::vector<SplitFolder>& splits, const std::string& split, const ImageTree& folder) {
  const auto same = std::ranges::find(splits, split, &SplitFolder::split);
  if (same != splits.end()) {
    throw Error(
        Fault::data,
        fmt::format("'{}' and '{}' both seem to be the {} split", same->folder->path, folder.path, split),
        "remove one of them, or merge them into one directory");
  }
  splits.push_back({split, &folder});
}

/// The splits among these folders whose names share their other words: seg_train goes with seg_test, and a
/// lone train_station is no split.
std::vector<SplitFolder> splits_among(const ImageTree& root) {
  std::map<std::string, std::vector<const ImageTree*>> groups;
  for (const auto& folder : root.folders) {
    if (const auto meaning = meaning_of(folder.name); !meaning.split.empty())
      groups[meaning.rest].push_back(&folder);
  }
  const auto has = [](const auto& folders, std::string_view split) {
    return std::ranges::any_of(folders,
                               [&](const auto* each) { return meaning_of(each->name).split == split; });
  };
  for (const auto& [rest, folders] : groups) {
    if (!rest.empty() && (folders.size() < 2 || !has(folders, "train"))) continue;
    const char* const either = has(folders, "test") ? "validation" : "test";
    std::vector<SplitFolder> splits;
    for (const char* split : {"train", "test", "validation"}) {
      for (const auto* folder : folders) {
        const std::string meant = meaning_of(folder->name).split;
        if ((meant == kEither ? either : meant) == split) add(splits, split, *folder);
      }
    }
    return splits;
  }
  return {};
}

/// Vehicles may be cars, buses and trains, and parts valid or broken: then a folder that could be a split is
/// a class like those beside it.
bool is_a_class(const ImageTree& root, const std::vector<SplitFolder>& splits) {
  return splits.size() == 1 && splits[0].folder->folders.empty() && root.folders.size() > 1;
}

bool wraps_folders(const ImageTree& folder) {
  const auto has_images = [](const ImageTree& below) { return below.count() > 0; };
  return folder.folders.size() == 1 && folder.images.empty() &&
         std::ranges::any_of(folder.folders[0].folders, has_images);
}

void refuse_splits_within(const ImageTree& root) {
  for (const auto& folder : root.folders) {
    const auto splits = splits_among(folder);
    if (splits.empty() || splits[0].split != "train" || is_a_class(folder, splits)) continue;
    throw Error(Fault::data,
                fmt::format("'{}' contains its own splits ('{}')", folder.path, splits[0].folder->name),
                "pass that directory as --input; if it is a class, move its images into each split: train/" +
                    folder.name);
  }
}

/// Says what of the folder is in no split.
void note_others(SplitFolders& found) {
  if (!found.root->images.empty())
    found.notes.push_back("skipped images outside the split directories: " +
                          abbreviated_list(found.root->images));
  for (const auto& folder : found.root->folders) {
    const bool known = std::ranges::find(found.splits, &folder, &SplitFolder::folder) != found.splits.end();
    if (known || folder.count() == 0) continue;
    found.notes.push_back(fmt::format("'{}' is not a recognised split: its images ({}) are skipped",
                                      folder.path, folder.count()));
  }
}

}  // namespace

std::string split_word_in(const std::string& name) { return meaning_of(name).split; }

bool names_a_kind_of_file(const std::string& folder) {
  const auto words = name_words(folder);
  return words.size() == 1 && std::ranges::find(kKindsOfFile, words[0]) != kKindsOfFile.end();
}

const ImageTree& unwrapped(const ImageTree& folder, const std::vector<std::string>& classes) {
  const ImageTree* inner = &folder;
  while (inner->folders.size() == 1 && inner->images.empty()) {
    const auto& only = inner->folders[0];
    if (std::ranges::find(classes, only.name) != classes.end()) break;
    const bool only_files = !classes.empty() && names_a_kind_of_file(only.name);
    if (!only_files && !wraps_folders(*inner) && meaning_of(only.name).split.empty()) break;
    inner = &only;
  }
  return *inner;
}

SplitFolders find_split_folders(const ImageTree& tree) {
  SplitFolders found{.root = &tree, .splits = splits_among(tree), .notes = {}};
  while (found.splits.empty() && wraps_folders(*found.root)) {
    found.root = &found.root->folders[0];
    found.splits = splits_among(*found.root);
  }
  if (found.root != &tree)
    found.notes.push_back(fmt::format("using '{}' as the dataset root", found.root->path));
  if (is_a_class(*found.root, found.splits)) {
    found.notes.push_back(fmt::format("'{}' is treated as a class, like its sibling directories",
                                      found.splits[0].folder->path));
    found.splits.clear();
  }
  if (found.splits.empty()) {
    refuse_splits_within(*found.root);
  } else if (found.splits[0].split != "train") {
    throw Error(
        Fault::data,
        fmt::format("'{}' has a {} split but no training split", found.root->path, found.splits[0].split),
        "rename the directory of training images to 'train'");
  } else {
    note_others(found);
  }
  return found;
}

}  // namespace lockstep::data
