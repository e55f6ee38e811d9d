// Finds the training, test and validation directories by their common names: train, Training, TRAIN_SET,
// seg_train, train2017, valid, dev, ...
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "data/image/image_tree.h"

namespace lockstep::data {

struct SplitFolder {
  std::string split;  ///< "train", "test" or "validation"
  const ImageTree* folder = nullptr;
};

struct SplitFolders {
  const ImageTree* root = nullptr;  ///< contains the splits, or the classes if there are none
  std::vector<SplitFolder> splits;  ///< train, test, validation; empty without a training split
  std::vector<std::string> notes;
};

/// Descends through directories that contain only one subdirectory, as in extracted archives. Throws
/// Fault::data if two directories match one split, or if there are splits but no training split.
[[nodiscard]] SplitFolders find_split_folders(const ImageTree& tree);

/// Descends through wrapper directories within a split ("seg_train/seg_train", "val/images"). `classes` are
/// the training classes, if known; a class directory is never treated as a wrapper.
[[nodiscard]] const ImageTree& unwrapped(const ImageTree& folder, const std::vector<std::string>& classes);

/// True for names such as "images", "masks" and "annotations", which denote a file type, not a class.
[[nodiscard]] bool names_a_kind_of_file(const std::string& folder);

/// Returns "train", "test", "validation" or "eval" if a word in `name` means that split, as in
/// "cats-val-001.tar". Otherwise the result is empty.
[[nodiscard]] std::string split_word_in(const std::string& name);

}  // namespace lockstep::data
