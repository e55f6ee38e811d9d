#include "data/schema/stacked_tensor.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/schema/converted_rows.h"

namespace lockstep::data {
namespace {

/// [channels, height, width] of a plane or of planes.
Shape stacked_planes(const TensorSpec& spec) {
  if (spec.shape.rank() == 2) return Shape{1, spec.shape[0], spec.shape[1]};
  if (spec.shape.rank() == 3) return spec.shape;
  throw Error(Fault::data, fmt::format("samples {} of '{}' are not 2-D fields", spec.shape.text(), spec.name),
              "stack only fields of shape [height, width] or [channels, height, width] as channels");
}

class StackedReader final : public RowReader {
 public:
  StackedReader(std::vector<StoredTensor> parts, std::int64_t samples_per_row)
      : parts_(std::move(parts)), samples_per_row_(samples_per_row) {
    for (const auto& part : parts_) sample_bytes_ += part.spec.bytes();
  }

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    const auto samples = static_cast<std::size_t>(count * samples_per_row_);
    std::vector<std::byte> rows;
    for (const auto& part : parts_) {
      const std::size_t bytes = part.spec.bytes();
      rows.resize(samples * bytes);
      part.reader->read(first, count, rows.data());
      for (std::size_t i = 0; i < samples; ++i)
        std::memcpy(into + i * sample_bytes_, rows.data() + i * bytes, bytes);
      into += bytes;
    }
  }

 private:
  std::vector<StoredTensor> parts_;
  std::int64_t samples_per_row_;
  std::size_t sample_bytes_ = 0;
};

void check_alike(const StoredTensor& first, const StoredTensor& part, const std::string& dataset) {
  const Shape a = stacked_planes(first.spec), b = stacked_planes(part.spec);
  if (part.rows == first.rows && part.samples_per_row == first.samples_per_row && a[1] == b[1] &&
      a[2] == b[2] && part.spec.dtype == first.spec.dtype) {
    return;
  }
  throw Error(Fault::data,
              fmt::format("channel {} of '{}' has {} rows of {} {}, but the first has {} of {} {}", dataset,
                          part.spec.name, part.rows, name_of(part.spec.dtype), part.spec.shape.text(),
                          first.rows, name_of(first.spec.dtype), first.spec.shape.text()),
              "use the same number of rows, height, width and dtype for all channels of a tensor");
}

/// Joins numbers and vectors into one vector. It is never 8-bit, because that would be read as an image.
StoredTensor stack_columns(std::vector<StoredTensor> parts) {
  StoredTensor whole;
  whole.rows = parts.front().rows;
  whole.samples_per_row = parts.front().samples_per_row;
  whole.spec = {parts.front().spec.name, Dtype::f32, Shape{}};
  std::int64_t columns = 0;
  for (const StoredTensor& part : parts) {
    if (part.rows != whole.rows || part.samples_per_row != whole.samples_per_row)
      throw Error(Fault::data,
                  fmt::format("{} has {} rows, but {} has {}", part.where, part.rows, parts.front().where,
                              whole.rows),
                  "stack only HDF5 datasets with the same number of rows");
    columns += part.spec.shape.count();
    whole.spec.dtype = common_dtype(whole.spec.dtype, part.spec.dtype);
    whole.spec.missing = whole.spec.missing || part.spec.missing;
    whole.notes.insert(whole.notes.end(), part.notes.begin(), part.notes.end());
  }
  for (StoredTensor& part : parts) convert_rows(part, whole.spec.dtype);
  whole.spec.shape = Shape{columns};
  whole.reader = std::make_unique<StackedReader>(std::move(parts), whole.samples_per_row);
  return whole;
}

}  // namespace

StoredTensor stack_tensors(std::vector<StoredTensor> parts) {
  if (parts.size() == 1) return std::move(parts.front());
  if (std::ranges::all_of(parts, [](const StoredTensor& each) { return each.spec.shape.rank() <= 1; }))
    return stack_columns(std::move(parts));
  StoredTensor whole;
  whole.rows = parts.front().rows;
  whole.samples_per_row = parts.front().samples_per_row;
  whole.spec = parts.front().spec;
  std::int64_t channels = 0;
  for (std::size_t i = 0; i < parts.size(); ++i) {
    const TensorSpec& spec = parts[i].spec;
    check_alike(parts.front(), parts[i], std::to_string(i));
    channels += stacked_planes(spec)[0];
    whole.spec.missing = whole.spec.missing || spec.missing;
    if (i > 0 && spec.units != parts.front().spec.units) whole.spec.units += ", " + spec.units;
    if (i > 0) whole.spec.standard_name += " " + spec.standard_name;
    whole.notes.insert(whole.notes.end(), parts[i].notes.begin(), parts[i].notes.end());
  }
  const Shape plane = stacked_planes(whole.spec);
  whole.spec.shape = Shape{channels, plane[1], plane[2]};
  whole.reader = std::make_unique<StackedReader>(std::move(parts), whole.samples_per_row);
  return whole;
}

}  // namespace lockstep::data
