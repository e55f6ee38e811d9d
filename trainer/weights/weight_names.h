// Parameter names in weight files, and the prefixes that wrappers add to them (DataParallel's "module.",
// torch.compile's "_orig_mod.", or the attribute name in a wrapper class).
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "core/tensor/parameters.h"
#include "models/weight_conventions.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {

/// A parameter or buffer and its possible names in a file.
struct WeightTarget {
  std::string name;
  Shape shape;
  std::vector<models::WeightConventions::ForeignName> candidates;
  std::string_view length_setting;  ///< sets the length of a token or position embedding; otherwise empty
  bool reads_input = false;         ///< belongs to the first layer
};

/// All parameters and buffers. If `ours`, the file uses the model's own names.
[[nodiscard]] std::vector<WeightTarget> weight_targets(const models::WeightConventions& model,
                                                       const ParameterStore& store, bool ours);

/// Adds the names that other libraries (timm, transformers, CIFAR scripts) use for the layers of ResNet and
/// VGG, where the file has such a tensor and none under the model's own name.
void add_other_names(std::vector<WeightTarget>& places, const StoredTensors& tensors);

/// `wanted` with its final dot if names begin with it, at the top of the file or inside its scope. Otherwise
/// empty.
[[nodiscard]] std::string existing_prefix(const WeightFile& file, std::string wanted);

/// The prefix under which most parameters are found within the file's scope: it ends in a dot or is empty. A
/// non-empty `wanted` overrides the detection. Throws Fault::checkpoint if the file contains the model under
/// several prefixes.
[[nodiscard]] std::string find_prefix(const WeightFile& file, const std::vector<WeightTarget>& places,
                                      const std::string& wanted);

/// The `names` that form a second copy of the model (such as EMA weights): at least half of the parameters
/// under a separate prefix.
[[nodiscard]] std::vector<std::string> copies_among(const std::vector<std::string>& names,
                                                    const std::vector<WeightTarget>& places);

/// "'a', 'b' and 7 more".
[[nodiscard]] std::string listing(const std::vector<std::string>& names);

}  // namespace lockstep::trainer
