// The names of a model's slots in files of weights, and the prefix that wrappers put before all of them
// (DataParallel's "module.", torch.compile's "_orig_mod.", the attribute of a class around the model).
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "core/tensor/parameters.h"
#include "models/zoo/model.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {

/// One slot of the parameters or the state, and what a file may call it.
struct Place {
  std::string name;
  Shape shape;
  std::vector<models::Model::ForeignName> candidates;
  std::string_view length_setting;  ///< of a table of tokens or positions; else empty
  bool reads_input = false;         ///< belongs to the first layer
};

/// Every slot; `ours`: a file calls them as the model does.
[[nodiscard]] std::vector<Place> places_of(const models::Model& model, const ParameterStore& store,
                                           bool ours);

/// Adds the names that other libraries (timm, transformers, CIFAR scripts) use for the layers of ResNet and
/// VGG, where the file has such a tensor and none under the model's own name.
void add_other_names(std::vector<Place>& places, const StoredTensors& tensors);

/// `wanted` with its final dot if names begin with it, at the top of the file or inside its scope. Otherwise
/// empty.
[[nodiscard]] std::string existing_prefix(const WeightFile& file, std::string wanted);

/// The prefix before the names of most places, within the file's scope: any text that ends at a dot, often
/// none. With `wanted`, that one. Throws Fault::checkpoint where the file holds the model under several
/// prefixes.
[[nodiscard]] std::string find_prefix(const WeightFile& file, const std::vector<Place>& places,
                                      const std::string& wanted);

/// Those of `names` that are a second copy of the model (averaged weights): at least half of the places under
/// a prefix of their own.
[[nodiscard]] std::vector<std::string> copies_among(const std::vector<std::string>& names,
                                                    const std::vector<Place>& places);

/// "'a', 'b' and 7 more".
[[nodiscard]] std::string listing(const std::vector<std::string>& names);

}  // namespace lockstep::trainer
