// Which datasets of a split are tensors of its samples, and which only lie beside them: names of files,
// means, tables of other lengths.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "data/schema/split_location.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Names of the two tensors that count; empty: by their usual names.
struct WantedTensors {
  std::string input, target;
};

/// Position of the tensor that `given` names, or else of the first usual name; -1: there is none.
[[nodiscard]] int find_named(std::span<const std::string> names, const std::string& given,
                             std::span<const char* const> usual);

struct SplitTensors {
  std::vector<StoredTensor> tensors;  ///< each with one row a sample
  std::vector<std::string> beside;    ///< names of the datasets that are left out
};

/// Opens the tensors of a split. Throws Fault::data when input and target have unlike numbers of rows, or
/// when nothing there can be samples. `cache` must outlive the tensors.
[[nodiscard]] SplitTensors open_tensors(const Hdf5File& file, const SplitPlace& place,
                                        const WantedTensors& wanted, BlockCache& cache);

}  // namespace lockstep::data
