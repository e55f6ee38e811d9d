// The interface of everything that yields the rows of a tensor.
#pragma once

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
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

/// A reader that calls a function with the arguments and the contract of RowReader::read().
template <class Read>
[[nodiscard]] std::unique_ptr<RowReader> rows_from(Read function) {
  struct Reader final : RowReader {
    explicit Reader(Read given) : own(std::move(given)) {}
    void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
      own(first, count, into);
    }
    Read own;
  };
  return std::make_unique<Reader>(std::move(function));
}

/// For targets that cannot be read row by row from the file.
[[nodiscard]] inline std::unique_ptr<RowReader> memory_rows(std::vector<std::byte> bytes,
                                                            std::size_t row_bytes) {
  return rows_from(
      [all = std::move(bytes), row_bytes](std::int64_t first, std::int64_t count, std::byte* into) {
        std::memcpy(into, all.data() + static_cast<std::size_t>(first) * row_bytes,
                    static_cast<std::size_t>(count) * row_bytes);
      });
}

}  // namespace lockstep::data
