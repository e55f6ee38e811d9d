// Copies NumPy arrays into a temporary HDF5 file, so that one set of rules for splits, layouts and labels
// applies to both formats.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "data/hdf5/hdf5_file.h"
#include "data/io/numpy_array.h"
#include "data/split_names.h"

namespace lockstep::data {

/// "x" for "a/x.npy" and "a/x.npy.gz".
[[nodiscard]] std::string file_stem(const std::string& path);
/// The split and tensor that a path such as "kmnist-train-imgs.npz" or "val/x_003.npy" indicates.
[[nodiscard]] SplitTensorName parse_file_name(const std::string& path);

/// An uncompressed HDF5 file that is removed with this object.
class NumpyCopy {
 public:
  /// Writes a dataset for each array name into a new file in `folder`. Arrays with the same name are
  /// concatenated. Throws Fault::data if an input or a target cannot be read; other such arrays are skipped.
  NumpyCopy(const std::vector<NumpyArray>& arrays, const std::string& folder);
  NumpyCopy(const NumpyCopy&) = delete;
  NumpyCopy& operator=(const NumpyCopy&) = delete;
  ~NumpyCopy();

  [[nodiscard]] const std::string& path() const noexcept { return path_; }
  /// One note per skipped array.
  [[nodiscard]] const std::vector<std::string>& notes() const noexcept { return notes_; }

 private:
  explicit NumpyCopy(const std::string& folder);
  std::string path_;
  std::vector<std::string> notes_;
};

/// Implements Hdf5File::open() for NumPy files. Each is copied once per process to an unlinked file in
/// $TMPDIR. The array of a .npy file is named after the file ("x_train.npy"), or else "data". Thread-safe.
[[nodiscard]] std::shared_ptr<Hdf5File::State> open_numpy_as_hdf5(const std::string& path);

}  // namespace lockstep::data
