#include "data/schema/unwritten_data.h"

#include <algorithm>
#include <cmath>
#include <vector>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/schema/cf/cf_conventions.h"
#include "data/schema/tensor_access.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kBlankProbes = 32;       ///< rows sampled on each side of the start of a blank tail
constexpr std::int64_t kMinBlankElements = 16;  ///< fewer zeros are common in real data
constexpr double kBlankByChance = 1e-6;  ///< a tail that is likelier, given the other rows, is not reported
/// Real data can end in zeros, such as days without rain. Only a tail beyond both bounds is an error.
constexpr std::int64_t kMinRejectedRows = 8, kMinRejectedPercent = 25;

/// Finds rows that hold only the fill value.
class BlankRows {
 public:
  explicit BlankRows(const StoredTensor& tensor)
      : array_(tensor.file->dataset(tensor.path)), fill_(array_.chosen_fill().value_or(0)) {
    if (array_.storage().dtype) reader_ = make_row_reader(*tensor.file, tensor.path, cache_);
  }
  [[nodiscard]] std::int64_t rows() const { return array_.storage().shape[0]; }
  [[nodiscard]] double fill() const { return fill_; }

  /// The first row of the blank tail, by exponential search; rows() if the last row is not blank.
  [[nodiscard]] std::int64_t tail() const {
    std::int64_t first = rows(), step = 1;
    for (; step <= first && is_blank(first - step); step *= 2) first -= step;
    for (step /= 2; step > 0; step /= 2)
      if (step <= first && is_blank(first - step)) first -= step;
    return first;
  }

  /// The fraction of blank rows among evenly spaced ones of [first, end), which is not empty.
  [[nodiscard]] double fraction(std::int64_t first, std::int64_t end) const {
    const std::int64_t probes = std::min(kBlankProbes, end - first);
    double blank = 0;
    for (std::int64_t i = 0; i < probes; ++i) blank += is_blank(first + (end - first) * i / probes) ? 1 : 0;
    return blank / static_cast<double>(probes);
  }

 private:
  [[nodiscard]] bool is_fill(double value) const {
    return std::isnan(fill_) ? std::isnan(value) : value == fill_;
  }

  /// Reads only the row's part of one chunk, where the whole row would decompress many.
  [[nodiscard]] bool starts_with_data(std::int64_t row) const {
    const Hdf5Storage& storage = array_.storage();
    if (storage.layout != Hdf5Layout::chunked) return false;
    Hdf5Box box{std::vector<std::int64_t>(storage.chunk.extents().size(), 0), storage.chunk.extents()};
    for (std::size_t axis = 1; axis < box.extents.size(); ++axis)
      box.extents[axis] = std::min(box.extents[axis], storage.shape.extents()[axis]);
    box.corner.front() = row;
    box.extents.front() = 1;
    const std::int64_t count = Shape(box.extents).count();
    if (count == storage.shape.count() / rows()) return false;
    std::vector<std::byte> stored(static_cast<std::size_t>(count) * size_of(*storage.dtype));
    array_.read_box(box, stored.data());
    for (std::size_t i = 0; i < static_cast<std::size_t>(count); ++i)
      if (!is_fill(element_as<double>(stored.data(), *storage.dtype, i))) return true;
    return false;
  }

  [[nodiscard]] bool is_blank(std::int64_t row) const {
    if (row >= rows()) return false;
    if (!reader_) return array_.read_texts(row, 1).front().empty();
    const Dtype dtype = *array_.storage().dtype;
    const auto elements = static_cast<std::size_t>(array_.storage().shape.count() / rows());
    if (starts_with_data(row)) return false;
    std::vector<std::byte> stored(elements * size_of(dtype));
    reader_->read(row, 1, stored.data());
    for (std::size_t i = 0; i < elements; ++i) {
      if (!is_fill(element_as<double>(stored.data(), dtype, i))) return false;
    }
    return true;
  }

  Hdf5Array array_;
  double fill_;
  BlockCache cache_{0};
  std::unique_ptr<RowReader> reader_;  ///< null for strings
};

Error unwritten_error(const std::string& what) {
  return {Fault::data, what,
          "write the missing rows or remove them; if the fill value is real data, set data.unwritten to fill "
          "(import: --unwritten fill)"};
}

void report_gap(StoredTensor& tensor, const Hdf5Array& array, Hdf5Gap gap, bool allowed) {
  const Hdf5Storage& storage = array.storage();
  if (marks_missing(*tensor.file, tensor.path, gap.fill)) {
    tensor.notes.push_back(gap.text() + ": they are missing values");
    return;
  }
  const bool chunked = storage.layout == Hdf5Layout::chunked;
  const bool tail = chunked && gap.solid && gap.last_row + 1 == storage.shape[0];
  // Masks are often written only where there is an object.
  const bool sparse_mask = chunked && !tail && storage.shape.rank() > 2 && is_class_name(tensor.spec.name);
  if (allowed || sparse_mask) {
    tensor.notes.push_back(fmt::format("{}: they are read as {}", gap.text(), gap.fill));
    return;
  }
  // Writing may have stopped inside the last chunk that exists.
  if (tail)
    gap.first_row = std::clamp(BlankRows(tensor).tail(), gap.first_row - storage.chunk[0] + 1, gap.first_row);
  throw unwritten_error(gap.text());
}

/// The last row that the storage shows to be written, if rows are written in order.
std::int64_t last_proven_row(const Hdf5Storage& storage) {
  if (storage.layout != Hdf5Layout::chunked || storage.preallocated) return 0;
  const std::int64_t last = storage.shape[0] - 1;
  return storage.no_fill ? last : last - last % storage.chunk[0];
}

void check_blank_tail(StoredTensor& tensor, const Hdf5Array& array, std::span<const StoredTensor> all) {
  const Shape& shape = array.storage().shape;
  const std::int64_t proven = last_proven_row(array.storage());
  if (shape.rank() == 0 || shape.count() == 0 || shape[0] != tensor.rows || proven + 1 >= shape[0]) return;
  if (marks_missing(*tensor.file, tensor.path, array.chosen_fill().value_or(0))) return;
  const BlankRows blank(tensor);
  const std::int64_t first = blank.tail(), rows = shape[0], each = shape.count() / rows;
  if (first <= proven || (rows - first) * each < kMinBlankElements || blank.fraction(first, rows) < 1) return;
  const double usual = blank.fraction(0, first);
  if (std::pow(usual, static_cast<double>(rows - first)) > kBlankByChance) return;
  if (each == 1 && usual == 0 && is_class_name(tensor.spec.name)) return;  // sorted, with class 0 last
  const std::string what =
      fmt::format("rows {} to {} ({} rows) of {} hold only the fill value {} and may never have been written",
                  first, rows - 1, rows - first, tensor.where, blank.fill());
  const auto shares_tail = [&](const StoredTensor& other) {
    return BlankRows(other).fraction(first, rows) == 1;
  };
  const bool is_long = rows - first >= std::max(kMinRejectedRows, rows * kMinRejectedPercent / 100);
  if (all.size() > 1 && each > 1 && usual == 0 && is_long && std::ranges::all_of(all, shares_tail))
    throw unwritten_error(what);
  tensor.notes.push_back(what);
}

}  // namespace

bool may_be_unwritten(const Hdf5File& file, const std::string& path, const Hdf5Array& array) {
  constexpr std::int64_t kLargestRow = 1 << 16;
  if (array.find_gap()) return true;
  const Shape& shape = array.storage().shape;
  const std::int64_t each = shape.count() / shape[0], rows = (kMinBlankElements + each - 1) / each;
  if (shape[0] - rows <= last_proven_row(array.storage())) return false;
  if (each <= kLargestRow) {
    std::vector<double> last(static_cast<std::size_t>(rows * each));
    array.read_rows(shape[0] - rows, rows, flat(std::span(last)));
    const double fill = array.chosen_fill().value_or(0);
    if (std::ranges::any_of(last, [&](double value) { return value != fill && !std::isnan(value); }))
      return false;
  }
  StoredTensor tensor;
  tensor.spec.name = path.substr(path.rfind('/') + 1);
  tensor.rows = shape[0];
  tensor.file = file;
  tensor.path = path;
  check_blank_tail(tensor, array, {});
  return !tensor.notes.empty();
}

void require_written(std::span<StoredTensor> tensors, const Options& settings) {
  const bool allowed = settings.text("unwritten") == "fill";
  std::vector<std::pair<StoredTensor*, Hdf5Array>> allocated;
  for (StoredTensor& tensor : tensors) {
    const Hdf5Array array = tensor.file->dataset(tensor.path);
    if (auto gap = array.find_gap()) {
      report_gap(tensor, array, std::move(*gap), allowed);
    } else if (!allowed) {
      allocated.emplace_back(&tensor, array);
    }
  }
  for (const auto& [tensor, array] : allocated) check_blank_tail(*tensor, array, tensors);
}

}  // namespace lockstep::data
