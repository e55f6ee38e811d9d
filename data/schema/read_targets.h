// Determines the target type of a split: class indices, class names, segmentation masks or regression
// targets. It applies to all files of a dataset, so that an index means the same class everywhere.
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "data/schema/open_samples.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// What is known before the targets are read.
struct TargetRequest {
  Targets kind = Targets::any;
  std::int64_t classes = 0;          ///< from the settings or the files; 0: unspecified
  std::int64_t ignored = 0;          ///< stored label to ignore
  std::int64_t first = 0;            ///< stored label of the first class
  Shape input;                       ///< input shape, channels first; masks have its height and width
  std::vector<std::string> names;    ///< class names of the trained model; empty: use those of the files
  std::int64_t trained_classes = 0;  ///< class count of the trained model; 0 for training data
  int spatial_axes = 0;              ///< of the input; 0: inferred from its rank
  bool always_i32 = false;           ///< other files, whose dtypes are unknown, will be converted later
  std::optional<std::int64_t> white = {};  ///< TargetInfo::white of the other files, if it is known
};

struct TargetInfo {
  bool classes = false;            ///< the targets are now class indices
  std::int64_t count = 0;          ///< number of classes, if the encoding implies it
  std::int64_t first = 0;          ///< stored label of the first class
  std::vector<std::string> names;  ///< class names in order; empty if unnamed
  std::string note;
  std::int64_t white = 0;  ///< the stored value of class 1 in black-and-white masks; otherwise 0
};

/// Collective. The class names that the `files` of all hosts would have on one disk.
[[nodiscard]] std::vector<std::string> classes_of_hosts(std::span<StoredTensor* const> files,
                                                        const Hosts& hosts);

/// Wraps the readers of `files` (one tensor per file) to produce the requested target type. Throws
/// Fault::config if integers stored as floats could be either class labels or regression targets.
[[nodiscard]] TargetInfo read_targets(std::span<StoredTensor* const> files, const TargetRequest& question);

}  // namespace lockstep::data
