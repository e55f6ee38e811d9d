// An HDF5 dataset as a tensor of samples: the sample spec, the sample count and a row reader. Wrapping
// readers decode the file's conventions (packing, missing values, axis order), so that training and importers
// see the same values.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "data/dataset.h"
#include "data/elements.h"
#include "data/hdf5/row_reader.h"

namespace lockstep::data {

struct StoredTensor {
  TensorSpec spec;  ///< one sample, as returned by `reader`
  std::int64_t rows = 0;
  std::int64_t samples_per_row = 1;  ///< greater than 1 if several leading axes index samples
  std::unique_ptr<RowReader> reader;
  std::size_t block_bytes = 0;  ///< bytes decompressed to read one row; 0: only the row itself
  std::string where;            ///< "'a.h5:/train/image'", for errors
  std::string axes;             ///< axis names, one per line; empty if unspecified
  std::string coordinate;       ///< path of the dimension scale of the rows; empty if there is none
  bool matlab = false;          ///< written by MATLAB: all axes but the first are in reverse order
  std::map<std::int64_t, std::string> names;  ///< class names, if the values have names
  std::vector<std::string> notes;             ///< one note per conversion of the stored values
  std::optional<Hdf5File> file;               ///< none for a stack of several datasets
  std::string path;                           ///< of the dataset in `file`
};

/// Opens the HDF5 dataset `path` as the tensor `name`. Its first `sample_axes` axes must exist and index
/// samples; with 0, it is one sample and `cache` is unused. Otherwise `cache` must outlive the tensor. Throws
/// Fault::data if the elements cannot be read as samples. `stored`, if not null, replaces the reader of the
/// stored rows.
[[nodiscard]] StoredTensor open_tensor(const Hdf5File& file, const std::string& path, const std::string& name,
                                       BlockCache& cache, int sample_axes = 1,
                                       std::unique_ptr<RowReader> stored = nullptr);

/// Like open_tensor(), but also accepts strings: each becomes its index among the sorted distinct strings.
[[nodiscard]] StoredTensor open_target(const Hdf5File& file, const std::string& path, const std::string& name,
                                       BlockCache& cache, int sample_axes = 1);

/// Numbers the names in sorted order, and makes them the classes of `tensor`.
void number_names(std::map<std::string, std::int32_t>& names, StoredTensor& tensor);

/// Replaces the reader and the class names of a tensor: each string of the blocks becomes its index among the
/// sorted distinct strings. Reads each block twice.
void number_texts(StoredTensor& tensor, std::size_t blocks,
                  const std::function<std::vector<std::string>(std::size_t)>& read_block);

/// Like open_tensor() for a dataset whose last axis indexes samples. It is fast only if one thread reads the
/// samples in order.
[[nodiscard]] StoredTensor open_samples_last(const Hdf5File& file, const std::string& path,
                                             const std::string& name);

/// Transposes a table so that its columns become samples. Loads all of it into memory.
void transpose_table(StoredTensor& tensor);

/// The elements of rows [first, first + count) as f64. Those that are declared as missing become `gap`.
[[nodiscard]] std::vector<double> read_numbers(const StoredTensor& tensor, std::int64_t first,
                                               std::int64_t count, double gap = kMissing<double>);

[[nodiscard]] std::vector<std::string> names_of_tensors(const std::vector<StoredTensor>& tensors);

}  // namespace lockstep::data
