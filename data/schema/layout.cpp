#include "data/schema/layout.h"

#include <algorithm>
#include <array>
#include <cstdint>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/text.h"
#include "core/vector/cpu/dtypes.h"
#include "data/grid.h"
#include "data/numbers.h"
#include "data/schema/converted_rows.h"

namespace lockstep::data {
namespace {

/// Stored axis of channels, height and width.
using Axes = std::array<int, 3>;
using AxisSizes = std::array<std::size_t, 3>;
constexpr Axes kFirst{0, 1, 2};
constexpr Axes kLast{2, 0, 1};
constexpr Axes kMatlab{0, 2, 1};

/// Copies one sample, whose stored elements are `strides` apart along the axes of the result.
template <class T>
void reorder_sample(const T* stored, const AxisSizes extents, const AxisSizes strides, T* into) {
  constexpr std::size_t kColumns = 256;  // all their channels stay in the cache
  const auto [channels, height, width] = extents;
  const auto [channel_stride, row_stride, column_stride] = strides;
  for (std::size_t row = 0; row < height; ++row) {
    for (std::size_t first = 0; first < width; first += kColumns) {
      const std::size_t end = std::min(width, first + kColumns);
      for (std::size_t channel = 0; channel < channels; ++channel) {
        T* line = into + (channel * height + row) * width;
        for (std::size_t column = first; column < end; ++column)
          line[column] = stored[channel * channel_stride + row * row_stride + column * column_stride];
      }
    }
  }
}

/// Reads samples of three axes, `shape` as stored, in another order.
void read_reordered(StoredTensor& tensor, const Shape& shape, const Axes& axes) {
  const auto extent = [&](int axis) { return static_cast<std::size_t>(shape[axis]); };
  const auto stride = [&](int axis) { return (axis < 1 ? extent(1) : 1) * (axis < 2 ? extent(2) : 1); };
  const AxisSizes extents{extent(axes[0]), extent(axes[1]), extent(axes[2])};
  const AxisSizes strides{stride(axes[0]), stride(axes[1]), stride(axes[2])};
  convert_samples(tensor, [extents, strides, dtype = tensor.spec.dtype, bytes = tensor.spec.bytes()](
                              const std::byte* stored, std::int64_t, std::size_t samples, std::byte* into) {
    vector::with_dtype(dtype, [&]<class T>(T*) {
      for (std::size_t at = 0; at < samples * bytes; at += bytes)
        reorder_sample(reinterpret_cast<const T*>(stored + at), extents, strides,
                       reinterpret_cast<T*>(into + at));
    });
  });
}

bool counts_channels(std::int64_t extent) { return extent == 1 || extent == 3 || extent == 4; }

/// The place of an axis called "channel", "bands" or "c" among names one a line; -1: none.
int named_channels(const std::string& names) {
  int axis = 0;
  for (const std::string& name : list_items(to_lower_ascii(names), '\n')) {
    if (name == "c" || name == "rgb" || name.starts_with("channel") || name.starts_with("band")) return axis;
    ++axis;
  }
  return -1;
}

std::string settable(const std::string& other) {
  return fmt::format("; set data.layout: {} to override", other);
}

/// What shape and names tell, with the reason where nothing decides it.
std::pair<Axes, std::string> guess(const StoredTensor& tensor) {
  const Shape& shape = tensor.spec.shape;
  const int named = named_channels(tensor.axes);
  if (named == 1 || named == 3) return {named == 3 ? kLast : kFirst, ""};
  if (tensor.matlab) return {kMatlab, ""};
  const bool first = counts_channels(shape[0]), last = counts_channels(shape[2]);
  const bool square = shape[0] == shape[1] && shape[2] < shape[0];  // many bands of square tiles
  if (!first && (last || square)) return {kLast, ""};
  const bool known = first ? !last || shape[2] == 1 : shape[2] >= std::min(shape[0], shape[1]);
  if (known) return {kFirst, ""};
  return {kFirst, fmt::format("'{}' {} is read as {} channel(s) of {} x {}{}", tensor.spec.name, shape.text(),
                              shape[0], shape[1], shape[2], settable("channels_last"))};
}

/// For signals and volumes. Their shape decides only if data.spatial_axes confirms that there are channels.
void move_channels_first(StoredTensor& tensor, const std::string& layout, int spatial_axes) {
  const Shape stored = tensor.spec.shape;
  const std::int64_t last = stored.extents().back();
  const int named = named_channels(tensor.axes);
  const bool looks_last =
      named > 0 ? named == stored.rank() : counts_channels(last) && !counts_channels(stored[0]);
  if (layout == "channels_first" || (layout == "auto" && !looks_last) || stored.count() == 0) return;
  if (layout == "auto" && spatial_axes == 0)
    return tensor.notes.push_back(fmt::format("'{}' {} is read as {} channel(s){}", tensor.spec.name,
                                              stored.text(), stored[0], settable("channels_last")));
  read_reordered(tensor, Shape{1, stored.count() / last, last}, kLast);
  std::vector<std::size_t> order{stored.extents().size() - 1};
  while (order.size() < stored.extents().size()) order.push_back(order.size() - 1);
  if (auto& grid = tensor.spec.grid) grid = std::make_shared<Grid>(grid->fitted(stored).transposed(order));
  std::vector<std::int64_t> extents = stored.extents();
  std::ranges::rotate(extents, extents.end() - 1);
  tensor.spec.shape = Shape(extents);
  tensor.notes.push_back(fmt::format("'{}' {} is stored with channels last: it is read as {}{}",
                                     tensor.spec.name, stored.text(), tensor.spec.shape.text(),
                                     layout == "auto" ? settable("channels_first") : ""));
}

}  // namespace

Shape spatial_shape(const Shape& sample, int spatial_axes) {
  const int rank = sample.rank();
  if (spatial_axes > 0 ? rank != spatial_axes + 1 : rank != 3 && rank != 4) return {};
  return Shape(std::vector(sample.extents().begin() + 1, sample.extents().end()));
}

std::int64_t channels_of(const Shape& sample, int spatial_axes) {
  return spatial_shape(sample, spatial_axes).rank() > 0 ? sample[0] : 1;
}

std::int64_t target_channels_of(const Shape& target, const Shape& input, int spatial_axes) {
  return channels_of(target, spatial_shape(input, spatial_axes).rank());
}

void order_target_axes(StoredTensor& target, const Shape& input, const std::string& layout,
                       int spatial_axes) {
  const int axes = spatial_shape(input, spatial_axes).rank();
  if (axes == 0 || target.spec.shape.rank() == axes + 1 || (target.matlab && axes == 2))
    order_axes(target, layout, spatial_axes);
}

void order_axes(StoredTensor& tensor, const std::string& layout, int spatial_axes) {
  Shape& shape = tensor.spec.shape;
  if (tensor.matlab && shape.rank() == 2) shape = Shape{1, shape[0], shape[1]};
  if (spatial_shape(shape, spatial_axes).rank() == 0) return;
  if (shape.rank() != 3) return move_channels_first(tensor, layout, spatial_axes);
  const auto [axes, note] = layout == "channels_first"  ? std::pair(kFirst, std::string())
                            : layout == "channels_last" ? std::pair(kLast, std::string())
                                                        : guess(tensor);
  if (!note.empty()) tensor.notes.push_back(note);
  if (axes == kFirst) return;
  const Shape stored = shape;
  read_reordered(tensor, stored, axes);
  if (auto& grid = tensor.spec.grid)
    grid = std::make_shared<Grid>(grid->fitted(stored).transposed({axes.begin(), axes.end()}));
  shape = Shape{stored[axes[0]], stored[axes[1]], stored[axes[2]]};
  tensor.notes.push_back(
      fmt::format("'{}' {} is stored with {}: it is read as {}{}", tensor.spec.name, stored.text(),
                  axes == kLast ? "channels last" : "rows and columns transposed (MATLAB order)",
                  shape.text(), layout == "auto" ? settable("channels_first") : ""));
}

}  // namespace lockstep::data
