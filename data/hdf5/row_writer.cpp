#include "data/hdf5/row_writer.h"

#include <algorithm>
#include <utility>

namespace lockstep::data {

RowWriter::RowWriter(Hdf5Array array, const TensorSpec& tensor, std::int64_t chunk_rows)
    : array_(std::move(array)),
      dtype_(tensor.dtype),
      row_elements_(tensor.shape.count()),
      chunk_rows_(chunk_rows),
      row_bytes_(tensor.bytes()) {}

void RowWriter::append(const std::byte* rows, std::int64_t count) {
  if (!kept_.empty()) {
    const std::int64_t fill = std::min(count, chunk_rows_ - kept());
    keep(rows, fill);
    rows += static_cast<std::size_t>(fill) * row_bytes_;
    count -= fill;
    if (kept() == chunk_rows_) finish();
  }
  const std::int64_t whole = count / chunk_rows_ * chunk_rows_;
  write(rows, whole);
  keep(rows + static_cast<std::size_t>(whole) * row_bytes_, count - whole);
}

void RowWriter::finish() {
  if (!kept_.empty()) write(kept_.data(), kept());
  kept_.clear();
}

void RowWriter::write(const std::byte* rows, std::int64_t count) {
  if (count == 0) return;
  auto* from = const_cast<std::byte*>(rows);  // read only: FlatSpan has no const form
  array_.write_rows(written_, count, {from, count * row_elements_, dtype_, Device{}});
  written_ += count;
}

void RowWriter::keep(const std::byte* rows, std::int64_t count) {
  kept_.insert(kept_.end(), rows, rows + static_cast<std::size_t>(count) * row_bytes_);
}

std::int64_t RowWriter::kept() const { return static_cast<std::int64_t>(kept_.size() / row_bytes_); }

}  // namespace lockstep::data
