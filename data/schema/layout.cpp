#include "data/schema/layout.h"

#include <algorithm>
#include <array>
#include <cctype>
#include <cstdint>
#include <sstream>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "data/grid.h"

namespace lockstep::data {
namespace {

/// Stored axis of channels, height and width.
using Axes = std::array<int, 3>;
constexpr Axes kFirst{0, 1, 2};
constexpr Axes kLast{2, 0, 1};
constexpr Axes kMatlab{0, 2, 1};

/// Samples of three axes, read in another order.
class Reordered final : public RowReader {
 public:
  Reordered(StoredTensor& tensor, const Shape& shape, const Axes& axes)
      : stored_(std::move(tensor.reader)),
        samples_per_row_(tensor.samples_per_row),
        element_(size_of(tensor.spec.dtype)),
        bytes_(tensor.spec.bytes()) {
    const auto& extents = shape.extents();
    const std::array<std::size_t, 3> strides{static_cast<std::size_t>(extents[1] * extents[2]),
                                             static_cast<std::size_t>(extents[2]), 1};
    for (std::size_t i = 0; i < 3; ++i) {
      const auto axis = static_cast<std::size_t>(axes.at(i));
      extents_.at(i) = static_cast<std::size_t>(extents[axis]);
      strides_.at(i) = strides.at(axis);
    }
  }

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    thread_local std::vector<std::byte> stored;
    const auto samples = static_cast<std::size_t>(count * samples_per_row_);
    stored.resize(samples * bytes_);
    stored_->read(first, count, stored.data());
    for (std::size_t sample = 0; sample < samples; ++sample, into += bytes_) {
      const std::byte* from = stored.data() + sample * bytes_;
      if (element_ == 1) reorder<std::uint8_t>(from, into);
      if (element_ == 2) reorder<std::uint16_t>(from, into);
      if (element_ == 4) reorder<std::uint32_t>(from, into);
      if (element_ == 8) reorder<std::uint64_t>(from, into);
    }
  }

 private:
  template <class T>
  void reorder(const std::byte* from, std::byte* into) const {
    const T* stored = reinterpret_cast<const T*>(from);
    T* next = reinterpret_cast<T*>(into);
    for (std::size_t channel = 0; channel < extents_[0]; ++channel)
      for (std::size_t row = 0; row < extents_[1]; ++row)
        for (std::size_t column = 0; column < extents_[2]; ++column)
          *next++ = stored[channel * strides_[0] + row * strides_[1] + column * strides_[2]];
  }

  std::unique_ptr<RowReader> stored_;
  std::int64_t samples_per_row_;
  std::size_t element_, bytes_;
  std::array<std::size_t, 3> extents_{}, strides_{};
};

bool counts_channels(std::int64_t extent) { return extent == 1 || extent == 3 || extent == 4; }

/// The place of an axis called "channel", "bands" or "c" among names one a line; -1: none.
int named_channels(const std::string& names) {
  std::istringstream lines(names);
  int axis = 0;
  for (std::string name; std::getline(lines, name); ++axis) {
    std::ranges::transform(name, name.begin(), [](unsigned char c) { return std::tolower(c); });
    if (name == "c" || name == "rgb" || name.starts_with("channel") || name.starts_with("band")) return axis;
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

/// Volumes are reordered only on request: four axes may as well be frames of a video.
void order_volume(StoredTensor& tensor, const std::string& layout) {
  const Shape stored = tensor.spec.shape;
  if (layout == "auto" && !counts_channels(stored[0]) && counts_channels(stored[3]))
    tensor.notes.push_back(fmt::format("'{}' {} is read as {} channels{}", tensor.spec.name, stored.text(),
                                       stored[0], settable("channels_last")));
  if (layout != "channels_last") return;
  tensor.reader =
      std::make_unique<Reordered>(tensor, Shape{stored[0], stored[1] * stored[2], stored[3]}, kLast);
  if (auto& grid = tensor.spec.grid)
    grid = std::make_shared<Grid>(grid->fitted(stored).transposed({3, 0, 1, 2}));
  tensor.spec.shape = Shape{stored[3], stored[0], stored[1], stored[2]};
  tensor.notes.push_back(fmt::format("'{}' {} is stored with channels last: it is read as {}",
                                     tensor.spec.name, stored.text(), tensor.spec.shape.text()));
}

}  // namespace

void order_axes(StoredTensor& tensor, const std::string& layout) {
  Shape& shape = tensor.spec.shape;
  if (tensor.matlab && shape.rank() == 2) shape = Shape{1, shape[0], shape[1]};
  if (shape.rank() == 4) order_volume(tensor, layout);
  if (shape.rank() != 3) return;
  const auto [axes, note] = layout == "channels_first"  ? std::pair(kFirst, std::string())
                            : layout == "channels_last" ? std::pair(kLast, std::string())
                                                        : guess(tensor);
  if (!note.empty()) tensor.notes.push_back(note);
  if (axes == kFirst) return;
  const Shape stored = shape;
  tensor.reader = std::make_unique<Reordered>(tensor, stored, axes);
  if (auto& grid = tensor.spec.grid)
    grid = std::make_shared<Grid>(grid->fitted(stored).transposed({axes.begin(), axes.end()}));
  shape = Shape{stored[axes[0]], stored[axes[1]], stored[axes[2]]};
  tensor.notes.push_back(
      fmt::format("'{}' {} is stored with {}: it is read as {}{}", tensor.spec.name, stored.text(),
                  axes == kLast ? "channels last" : "rows and columns transposed (MATLAB order)",
                  shape.text(), layout == "auto" ? settable("channels_first") : ""));
}

}  // namespace lockstep::data
