// The operands of a tiled convolution and their matrix multiplications. A matrix is stored in panels of 32
// columns, with one matrix per point, so that every multiplication reads contiguous memory at constant
// strides. Accumulation is sequential along the depth: results do not depend on the vector width or on
// blocking.
#pragma once

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <span>

#include "core/inline.h"

namespace lockstep::models::cpu {

inline constexpr std::int64_t kPanel = 32;

[[nodiscard]] constexpr std::int64_t panels_in(std::int64_t columns) {
  return (columns + kPanel - 1) / kPanel;
}
/// The columns of panel `panel`: the last one may be narrower.
[[nodiscard]] constexpr std::int64_t panel_width(std::int64_t columns, std::int64_t panel) {
  return std::min(kPanel, columns - panel * kPanel);
}

/// A view of [panel, point, row, 32].
struct Panels {
  float* data = nullptr;
  std::int64_t point_stride = 0, panel_stride = 0;

  /// An extra cache line keeps the points of one row in different cache sets.
  [[nodiscard]] static constexpr Panels over(float* data, std::int64_t rows, int points) {
    return {data, rows * kPanel + 16, points * (rows * kPanel + 16)};
  }
  [[nodiscard]] static constexpr std::int64_t floats(std::int64_t panels, std::int64_t rows, int points) {
    return panels * over(nullptr, rows, points).panel_stride;
  }
  /// The view that starts at this panel and row.
  [[nodiscard]] LOCKSTEP_INLINE Panels from(std::int64_t panel, std::int64_t row = 0) const {
    return {data + panel * panel_stride + row * kPanel, point_stride, panel_stride};
  }
};

/// Memory that is needed after the multiplications, which prefetch it at a steady rate while they compute.
class Prefetcher {
 public:
  /// Ignores the range if there are already many.
  void add(std::span<const float> range) {
    if (count_ < ranges_.size() && !range.empty())
      ranges_[count_++] = {range.data(), range.data() + range.size()};
  }
  void clear() { current_ = count_ = 0; }
  /// Called for every 32 steps along the depth.
  LOCKSTEP_INLINE void advance() {
    constexpr std::ptrdiff_t kLine = 16, kFloats = 8 * kLine;
    if (current_ == count_) return;
    auto& [next, end] = ranges_[current_];
    const std::ptrdiff_t floats = std::min(kFloats, end - next);
    for (std::ptrdiff_t i = 0; i < floats; i += kLine) __builtin_prefetch(next + i, 0, 2);
    next += floats;
    if (next == end) ++current_;
  }

 private:
  std::array<std::array<const float*, 2>, 18> ranges_{};
  std::size_t current_ = 0, count_ = 0;
};

/// One multiplication per point, into one panel of c. `columns` is a multiple of `lanes`, which is 8 or 16.
struct PanelProducts {
  Panels a, b, c;
  std::int64_t rows = 0, depth = 0, columns = 0;
  int lanes = 8;
  std::uint64_t points = 0;  ///< a bit for each point to compute
  std::uint64_t adding = 0;  ///< the points at which c is added to instead of overwritten
};
/// c = a b. a is [rows, depth]; each 32 rows of b are a panel.
void multiply_panels(const PanelProducts& products, Prefetcher& prefetcher);
/// c = a^T b. a is one panel [depth, rows], b one panel [depth, columns].
void multiply_transposed_panels(const PanelProducts& products, Prefetcher& prefetcher);

}  // namespace lockstep::models::cpu
