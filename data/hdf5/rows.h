// The interface of everything that yields the rows of a tensor.
#pragma once

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <utility>
#include <vector>

namespace lockstep::data {

class RowReader {
 public:
  virtual ~RowReader() = default;
  /// Copies rows [first, first + count) in the dataset's dtype. Thread-safe. Throws Fault::data naming the
  /// dataset.
  virtual void read(std::int64_t first, std::int64_t count, std::byte* into) const = 0;
  /// What reading one row unpacks of the dataset; 0: the row alone.
  [[nodiscard]] virtual std::size_t block_bytes() const { return 0; }
};

/// For targets that cannot be read row by row from the file.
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
