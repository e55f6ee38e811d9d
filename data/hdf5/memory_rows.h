// In-memory rows, for targets that cannot be read row by row from the file.
#pragma once

#include <cstddef>
#include <cstring>
#include <utility>
#include <vector>

#include "data/hdf5/row_reader.h"

namespace lockstep::data {

class MemoryRows final : public RowReader {
 public:
  MemoryRows(std::vector<std::byte> bytes, std::size_t row_bytes)
      : bytes_(std::move(bytes)), row_bytes_(row_bytes) {}
  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    std::memcpy(into, bytes_.data() + static_cast<std::size_t>(first) * row_bytes_,
                static_cast<std::size_t>(count) * row_bytes_);
  }

 private:
  std::vector<std::byte> bytes_;
  std::size_t row_bytes_;
};

}  // namespace lockstep::data
