// Which tensor of a file fills which slot, found from names and shapes alone: nothing is read.
#pragma once

#include <string>
#include <vector>

#include "trainer/builtin/weights.h"
#include "trainer/weights/weight_names.h"

namespace lockstep::trainer {

/// A slot and the tensors that fill it: several where the file holds tied weights more than once.
struct Match {
  const Place* place;
  struct Source {
    std::string name;  ///< in the file
    const StoredTensor* tensor;
    bool transposed;
  };
  std::vector<Source> sources;
  std::int64_t rows = -1;  ///< of a table with more or fewer rows in the file: how many; -1: it fits
  bool from_rgb = false;   ///< a first convolution for RGB images, adapted to another number of channels
};

/// A slot that the file does not fill.
struct Misfit {
  const Place* place;
  std::string name;    ///< of the tensor; empty: the file lacks it
  const Shape* shape;  ///< of the tensor
  Shape wanted;        ///< in the file's layout
};

struct Matching {
  std::vector<Match> matches;
  std::vector<Misfit> misfits;
  std::vector<const Place*> zeros;  ///< biases, where the file has none at all: it means 0
  std::vector<std::string> extra;   ///< that the model has no slot for
  std::vector<std::string> beside;  ///< outside of the model: behind other prefixes, or a second copy of it
  std::string prefix;
  bool linear_order = false;  ///< transposed matrices lie as PyTorch's nn.Linear has them
};

/// `ignored`: endings of names that hold no weights. Throws Fault::checkpoint for a tensor that a slot wants
/// and that is of no floating-point type.
[[nodiscard]] Matching match_weights(const WeightFile& file, const std::vector<Place>& places,
                                     const std::vector<std::string>& ignored, const WeightOptions& options);

}  // namespace lockstep::trainer
