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

/// A tensor whose samples, described by `spec`, are those of the parts one after the other.
StoredTensor side_by_side(std::vector<StoredTensor> parts, const TensorSpec& spec) {
  StoredTensor whole{
      .spec = spec, .rows = parts.front().rows, .samples_per_row = parts.front().samples_per_row};
  for (const StoredTensor& part : parts) {
    whole.spec.missing = whole.spec.missing || part.spec.missing;
    whole.notes.insert(whole.notes.end(), part.notes.begin(), part.notes.end());
  }
  whole.reader = rows_from([all = std::move(parts), stride = spec.bytes()](
                               std::int64_t first, std::int64_t count, std::byte* into) {
    const auto samples = static_cast<std::size_t>(count * all.front().samples_per_row);
    std::vector<std::byte> rows;
    for (const StoredTensor& part : all) {
      const std::size_t bytes = part.spec.bytes();
      rows.resize(samples * bytes);
      part.reader->read(first, count, rows.data());
      for (std::size_t i = 0; i < samples; ++i)
        std::memcpy(into + i * stride, rows.data() + i * bytes, bytes);
      into += bytes;
    }
  });
  return whole;
}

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
  const StoredTensor& first = parts.front();
  TensorSpec whole{first.spec.name, Dtype::f32, Shape{0}};
  for (const StoredTensor& part : parts) {
    if (part.rows != first.rows || part.samples_per_row != first.samples_per_row)
      throw Error(
          Fault::data,
          fmt::format("{} has {} rows, but {} has {}", part.where, part.rows, first.where, first.rows),
          "stack only HDF5 datasets with the same number of rows");
    whole.shape = Shape{whole.shape[0] + part.spec.shape.count()};
    whole.dtype = common_dtype(whole.dtype, part.spec.dtype);
  }
  for (StoredTensor& part : parts) convert_rows(part, whole.dtype);
  return side_by_side(std::move(parts), whole);
}

}  // namespace

StoredTensor stack_tensors(std::vector<StoredTensor> parts) {
  if (parts.size() == 1) return std::move(parts.front());
  if (std::ranges::all_of(parts, [](const StoredTensor& each) { return each.spec.shape.rank() <= 1; }))
    return stack_columns(std::move(parts));
  TensorSpec whole = parts.front().spec;
  std::int64_t channels = 0;
  for (std::size_t i = 0; i < parts.size(); ++i) {
    const TensorSpec& spec = parts[i].spec;
    check_alike(parts.front(), parts[i], std::to_string(i));
    channels += stacked_planes(spec)[0];
    if (i > 0 && spec.units != parts.front().spec.units) whole.units += ", " + spec.units;
    if (i > 0) whole.standard_name += " " + spec.standard_name;
  }
  const Shape plane = stacked_planes(whole);
  whole.shape = Shape{channels, plane[1], plane[2]};
  return side_by_side(std::move(parts), whole);
}

}  // namespace lockstep::data
