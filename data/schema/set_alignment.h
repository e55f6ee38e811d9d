// Aligns all files of a dataset to one grid: that of the training data, or else of the first file that has
// coordinates. Only that grid stays in memory, however many files there are.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "data/schema/cf/grid_alignment.h"
#include "data/schema/hdf5_samples.h"
#include "data/schema/open_samples.h"

namespace lockstep::data {

class SetAlignment {
 public:
  explicit SetAlignment(const ReadingOptions& how);

  /// Aligns the input and target of the next file, or its only tensor. Throws Fault::data naming a coordinate
  /// that conflicts, unless data.grid_mismatch allows it. The first tolerated difference becomes a note.
  void add(StoredTensor& input, StoredTensor& target);
  void add(StoredTensor& tensor);
  /// Assigns the grids of the dataset to the tensors of a part.
  void describe(SplitPart& part) const;
  /// Drops the reference to the training data. Later files are aligned with those added so far.
  void forget_training_data() noexcept { trained_ = nullptr; }

 private:
  struct Reference {
    TensorSpec spec;
    std::string origin;
  };
  void align(StoredTensor& tensor);
  void keep_grid(StoredTensor& tensor);
  void report(StoredTensor& tensor, const GridMismatch& mismatch);

  const Dataset* trained_;
  bool allows_mismatch_;
  bool reported_ = false;
  std::map<std::string, Reference> references_;  ///< by tensor name
};

}  // namespace lockstep::data
