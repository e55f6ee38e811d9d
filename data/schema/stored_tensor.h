// One dataset of an HDF5 file as a tensor of samples: what a sample is, how many there are, and who reads
// their rows. What a file's conventions say of stored values (packing, missing values, order of axes) is
// undone here, by a reader around the reader, so that recipes and importers see the same numbers.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "data/dataset.h"
#include "data/hdf5/row_reader.h"

namespace lockstep::data {

struct StoredTensor {
  TensorSpec spec;  ///< of one sample, as `reader` gives it
  std::int64_t rows = 0;
  std::int64_t samples_per_row = 1;  ///< more where several leading axes count samples
  std::unique_ptr<RowReader> reader;
  std::size_t block_bytes = 0;  ///< of the file's numbers, unpacked to read one row; 0: the row alone
  std::string where;            ///< "'a.h5:/train/image'", for errors
  std::string axes;             ///< names of the dataset's axes, one a line; empty: not stated
  std::string coordinate;       ///< path of the dimension scale that numbers the rows; empty: none does
  bool matlab = false;          ///< MATLAB wrote it: every axis but the first is in reverse order
  std::map<std::int64_t, std::string> names;  ///< of classes, where the elements have names
  std::vector<std::string> notes;             ///< what differs from the stored numbers, a sentence each
  std::optional<Hdf5File> file;               ///< none for a stack of several datasets
  std::string path;                           ///< of the dataset in `file`
};

/// The tensor `name` that the dataset `path` holds; its first `sample_axes` axes, which it must have, count
/// samples. `cache` must outlive it. Throws Fault::data when its elements cannot be samples.
[[nodiscard]] StoredTensor open_tensor(const Hdf5File& file, const std::string& path, const std::string& name,
                                       BlockCache& cache, int sample_axes = 1);

/// The same, also of strings: each becomes the number of its text among all texts of the dataset, in
/// sorted order.
[[nodiscard]] StoredTensor open_target(const Hdf5File& file, const std::string& path, const std::string& name,
                                       BlockCache& cache);

/// Makes the columns of a table its samples. Keeps all of it in memory.
void turn_table(StoredTensor& tensor);

}  // namespace lockstep::data
