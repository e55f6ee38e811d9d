// Separates the sample tensors of a split from auxiliary HDF5 datasets such as file names, means and tables
// of other lengths.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "data/schema/split_location.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Names of the input and target tensors; empty: search the common names.
struct WantedTensors {
  std::string input, target;
  int sample_axes = 1;       ///< 0: each HDF5 dataset is one sample
  bool joins_files = false;  ///< a run of a FileSurvey may become one part
};

/// Index of the tensor named `given`, or else of the first common name; -1 if there is none.
[[nodiscard]] int find_named(std::span<const std::string> names, const std::string& given,
                             std::span<const char* const> usual);

struct SplitTensors {
  std::vector<StoredTensor> tensors;  ///< each with one row per sample
  std::vector<std::string> beside;    ///< names of the unused HDF5 datasets
};

/// Opens the tensors of a split. Throws Fault::data if input and target have different row counts, or if no
/// HDF5 dataset can be read as samples. `cache` must outlive the tensors.
[[nodiscard]] SplitTensors open_tensors(const Hdf5File& file, SplitLocation place,
                                        const WantedTensors& wanted, BlockCache& cache);

/// Like find_split(). In a file without splits, the wanted names may also be paths into any groups.
[[nodiscard]] std::optional<SplitLocation> locate_tensors(const Hdf5File& file, const std::string& split,
                                                          const WantedTensors& wanted);

}  // namespace lockstep::data
