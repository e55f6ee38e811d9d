// Locates a split in a file: a group with that name or a common alias ("Training", "val"), or HDF5 datasets
// in the root group whose names include the split ("x_train", "y_train").
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {

/// An HDF5 dataset and the name of its tensor.
struct PlacedTensor {
  std::string path;  ///< "/train/image", "/x_train"
  std::string name;  ///< "image", "x"
};

struct SplitLocation {
  std::string group;  ///< its attributes are the metadata of the split
  std::vector<PlacedTensor> tensors;
};

/// The split called `name`; "/" and "" mean the root group. nullopt if the file has no such split.
[[nodiscard]] std::optional<SplitLocation> find_split(const Hdf5File& file, const std::string& name);

/// Whether any of the files, paths or globs, has the split.
[[nodiscard]] bool has_split(const std::vector<std::string>& files, const std::string& name);

/// Whether a split has a tensor with a common name. Distinguishes splits from groups of weights or other
/// data.
[[nodiscard]] bool holds_samples(const Hdf5File& file, const std::string& split);

/// The sorted split names of a file; "/" for samples in the root group that belong to no split. A group with
/// an uncommon name is included if it contains samples, or if no commonly named group does.
[[nodiscard]] std::vector<std::string> splits_of(const Hdf5File& file);

/// The same for all files, paths or globs, together.
[[nodiscard]] std::vector<std::string> splits_of_files(const std::vector<std::string>& files);

/// A split and a note on why it was chosen; the note is empty if it is the requested split.
struct ChosenSplit {
  std::string name;
  std::string note;
};
/// The training split if `wanted` is only a default: the only split, or the root group of a file without
/// splits. Falls back to `wanted`.
[[nodiscard]] ChosenSplit choose_training_split(const std::vector<std::string>& files,
                                                const std::string& wanted);
/// The evaluation split if `wanted` is only a default: another commonly named split, the only other split, or
/// the training split if there is no other. Falls back to `wanted`.
[[nodiscard]] ChosenSplit choose_evaluation_split(const std::vector<std::string>& files,
                                                  const std::string& wanted, const std::string& trained);
/// The same for evaluation-only files: a single split is used regardless of its name.
[[nodiscard]] ChosenSplit choose_held_out_split(const std::vector<std::string>& files,
                                                const std::string& wanted);

}  // namespace lockstep::data
