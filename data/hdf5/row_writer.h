// Appends rows to a chunked dataset, whole chunks at a time: a chunk that is written in pieces is packed anew
// for each of them, unless it fits into HDF5's cache of 1 MB.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "data/dataset.h"
#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {

class RowWriter {
 public:
  /// `array` is empty, and has chunks of `chunk_rows` rows of `tensor`.
  RowWriter(Hdf5Array array, const TensorSpec& tensor, std::int64_t chunk_rows);

  /// Keeps what fills no chunk. Throws Fault::data when the disk refuses.
  void append(const std::byte* rows, std::int64_t count);
  /// Writes what was kept; nothing may be appended afterwards.
  void finish();

 private:
  void write(const std::byte* rows, std::int64_t count);
  void keep(const std::byte* rows, std::int64_t count);
  [[nodiscard]] std::int64_t kept() const;

  Hdf5Array array_;
  Dtype dtype_;
  std::int64_t row_elements_, chunk_rows_, written_ = 0;
  std::size_t row_bytes_;
  std::vector<std::byte> kept_;
};

}  // namespace lockstep::data
