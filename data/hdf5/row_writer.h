// Appends rows to a chunked HDF5 dataset in complete chunks, because HDF5 recompresses a chunk on every
// partial write unless it fits into the 1 MB chunk cache.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "data/dataset.h"
#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {

class RowWriter {
 public:
  /// `array` must be empty, with chunks of `chunk_rows` rows of `tensor`.
  RowWriter(Hdf5Array array, const TensorSpec& tensor, std::int64_t chunk_rows);

  /// Buffers rows that do not fill a chunk. Throws Fault::data if a write fails.
  void append(const std::byte* rows, std::int64_t count);
  /// Flushes the buffered rows; nothing may be appended afterwards.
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
