// Matches a file's tensors to the model's parameters by name and shape, without reading tensor data.
#pragma once

#include <string>
#include <vector>

#include "trainer/weights/weight_names.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer {

/// A parameter and its source tensors: several if the file stores tied weights more than once.
struct Match {
  const WeightTarget* place;
  struct Source {
    std::string name;  ///< in the file
    const StoredTensor* tensor;
    bool transposed;
  };
  std::vector<Source> sources;
  std::int64_t rows = -1;  ///< rows in the file of an embedding table of another length; -1 if equal
  bool from_rgb = false;   ///< a first convolution for RGB images, adapted to another number of channels
};

/// A parameter that is missing from the file or has a different shape there.
struct WeightMismatch {
  const WeightTarget* place;
  std::string name;    ///< of the tensor; empty: the file lacks it
  const Shape* shape;  ///< of the tensor
  Shape wanted;        ///< in the file's layout
};

struct Matching {
  std::vector<Match> matches;
  std::vector<WeightMismatch> misfits;
  std::vector<const WeightTarget*> zeros;  ///< biases to set to 0 because the file has none at all
  std::vector<std::string> extra;          ///< unexpected keys
  std::vector<std::string> beside;         ///< tensors under other prefixes, or a second copy of the model
  std::string prefix;
  bool linear_order = false;  ///< transposed matrices are stored as in PyTorch's nn.Linear
};

/// `ignored` lists name suffixes of tensors that are not weights. Throws Fault::checkpoint if a matched
/// tensor is not floating-point.
[[nodiscard]] Matching match_weights(const WeightFile& file, const std::vector<WeightTarget>& places,
                                     const std::vector<std::string>& ignored, const WeightOptions& options);

}  // namespace lockstep::trainer
