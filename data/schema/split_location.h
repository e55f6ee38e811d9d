// Where a file keeps a split: a group of that name or of a usual one ("Training", "val"), or datasets at the
// top that carry the split in their names ("x_train", "y_train").
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {

/// A dataset and the tensor that it holds.
struct PlacedTensor {
  std::string path;  ///< "/train/image", "/x_train"
  std::string name;  ///< "image", "x"
};

struct SplitPlace {
  std::string group;  ///< whose attributes are facts of the split
  std::vector<PlacedTensor> tensors;
};

/// The split called `name`; "/" and "" are the top of the file. None: the file lacks it.
[[nodiscard]] std::optional<SplitPlace> find_split(const Hdf5File& file, const std::string& name);

/// Whether any of the files, paths or globs, has the split.
[[nodiscard]] bool has_split(const std::vector<std::string>& files, const std::string& name);

/// Whether a split has a tensor of a usual name: weights and tables of other things have groups too.
[[nodiscard]] bool holds_samples(const Hdf5File& file, const std::string& split);

/// The splits of a file by name, sorted; "/" when samples lie at the top without one. Groups of unusual names
/// count when they hold samples, or when nothing does that has a usual name.
[[nodiscard]] std::vector<std::string> splits_of(const Hdf5File& file);

/// A split and a sentence on why it was taken; the sentence is empty where it is the wanted one.
struct ChosenSplit {
  std::string name;
  std::string note;
};
/// What to train on where `wanted` is only a default: the only split, or the top of a file without splits.
/// `wanted` itself when nothing tells.
[[nodiscard]] ChosenSplit choose_training_split(const std::vector<std::string>& files,
                                                const std::string& wanted);
/// What to evaluate on where `wanted` is only a default: another usual split, the only other one, or what was
/// trained on when there is no other. `wanted` itself when nothing tells.
[[nodiscard]] ChosenSplit choose_evaluation_split(const std::vector<std::string>& files,
                                                  const std::string& wanted, const std::string& trained);
/// The same for files that only evaluation reads: their only split counts, whatever its name.
[[nodiscard]] ChosenSplit choose_held_out_split(const std::vector<std::string>& files,
                                                const std::string& wanted);

}  // namespace lockstep::data
