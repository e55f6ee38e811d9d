// Finds the folders of training, test and validation images by the names that people give them: train,
// Training, TRAIN_SET, seg_train, train2017, valid, dev, ...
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
  const ImageTree* root = nullptr;  ///< where the splits or, without any, the classes lie
  std::vector<SplitFolder> splits;  ///< train, test, validation; empty when there is no train
  std::vector<std::string> notes;
};

/// Passes through folders that hold nothing but another one, as unpacked archives do. Throws Fault::data when
/// two folders are of one split, or when there are others but none to train on.
[[nodiscard]] SplitFolders find_split_folders(const ImageTree& tree);

/// Passes through folders within a split that only wrap its classes or images ("seg_train/seg_train",
/// "val/images"). `classes` are those of the training split, once they are known; they wrap nothing.
[[nodiscard]] const ImageTree& unwrapped(const ImageTree& folder, const std::vector<std::string>& classes);

/// True for "images", "masks", "annotations" and the like, which name what files are, not a class.
[[nodiscard]] bool names_a_kind_of_file(const std::string& folder);

}  // namespace lockstep::data
