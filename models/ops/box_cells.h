// The mathematics of BoxDecode and BoxLoss for one cell of a detector's grid, shared by all backends.
// `read(channel)` returns one of the cell's raw outputs; `write(channel, value)` stores a result.
#pragma once

#include <cmath>
#include <cstdint>

#include "models/ops/spec.h"

#ifdef __CUDACC__
#define LOCKSTEP_HOST_DEVICE __host__ __device__
#else
#define LOCKSTEP_HOST_DEVICE
#endif

namespace lockstep::models::boxes {

/// Channels of the raw outputs; those of the centre and the size are (y, x) pairs.
inline constexpr int kCentre = 0, kSize = 2, kBackground = 4, kObject = 5, kFirstClass = 6;
/// A row of the target is ymin, xmin, ymax, xmax, class. Decoded outputs start with the same four corners.
inline constexpr int kCorners = 4, kRowValues = 5;

/// The extents of the raw outputs of one frame.
struct Extents {
  int height, width, classes;

  [[nodiscard]] LOCKSTEP_HOST_DEVICE std::int64_t cells() const { return std::int64_t{height} * width; }
  [[nodiscard]] LOCKSTEP_HOST_DEVICE int channels() const { return kFirstClass + classes; }
};
template <class Dimensions>
[[nodiscard]] Extents extents_of(const Dimensions& raw) {
  return {static_cast<int>(raw[2]), static_cast<int>(raw[3]), static_cast<int>(raw[1]) - kFirstClass};
}

/// A cell's position, as (y, x).
struct Cell {
  int at[2];
};
[[nodiscard]] LOCKSTEP_HOST_DEVICE inline Cell cell_of(const Extents& extents, std::int64_t index) {
  return {{static_cast<int>(index / extents.width), static_cast<int>(index % extents.width)}};
}

template <class T>
LOCKSTEP_HOST_DEVICE T lesser(T a, T b) {
  return b < a ? b : a;
}
template <class T>
LOCKSTEP_HOST_DEVICE T greater(T a, T b) {
  return a < b ? b : a;
}
template <class T>
LOCKSTEP_HOST_DEVICE T logistic(T x) {
  return 1 / (1 + std::exp(-x));
}

/// In pixels: the position `offset` cells from the middle of cell `index`.
template <class T>
LOCKSTEP_HOST_DEVICE T position(const BoxGrid& grid, int index, T offset) {
  return (static_cast<T>(index) + T(0.5) + offset) * static_cast<T>(grid.stride);
}
/// The exponent is limited so that areas stay finite and positive in f32.
template <class T>
LOCKSTEP_HOST_DEVICE T side(const BoxGrid& grid, T exponent) {
  return static_cast<T>(grid.anchor) * std::exp2(lesser(greater(exponent, T(-24)), T(24)));
}
template <class T, class Read>
LOCKSTEP_HOST_DEVICE T object_logit(const BoxGrid& grid, const Read& read) {
  return read(kObject) - read(kBackground) + static_cast<T>(grid.object_bias);
}

/// log softmax(x)_k = (x_k - largest) - log_sum, over the class logits.
template <class T>
struct ClassSoftmax {
  T largest, log_sum = 0;

  template <class Read>
  LOCKSTEP_HOST_DEVICE ClassSoftmax(int classes, const Read& read) : largest(read(kFirstClass)) {
    for (int k = 1; k < classes; ++k) largest = greater(largest, read(kFirstClass + k));
    for (int k = 0; k < classes; ++k) log_sum += std::exp(read(kFirstClass + k) - largest);
    log_sum = std::log(log_sum);
  }
  [[nodiscard]] LOCKSTEP_HOST_DEVICE T log_probability(T logit) const { return (logit - largest) - log_sum; }
};

/// Writes the four corners and one score per class.
template <class T, class Read, class Write>
LOCKSTEP_HOST_DEVICE void decode_cell(const BoxGrid& grid, int classes, const Cell& cell, const Read& read,
                                      const Write& write) {
  for (int axis = 0; axis < 2; ++axis) {
    const T centre = position<T>(grid, cell.at[axis], read(kCentre + axis));
    const T half = side<T>(grid, read(kSize + axis)) / 2;
    write(axis, centre - half);
    write(2 + axis, centre + half);
  }
  const T object = logistic(object_logit<T>(grid, read));
  const ClassSoftmax<T> softmax(classes, read);
  for (int k = 0; k < classes; ++k)
    write(kCorners + k, object * std::exp(softmax.log_probability(read(kFirstClass + k))));
}

/// Whether a frame's `count` target values are not all NaN.
template <class T>
LOCKSTEP_HOST_DEVICE bool is_labelled(const T* target, std::int64_t count) {
  for (std::int64_t i = 0; i < count; ++i)
    if (!std::isnan(target[i])) return true;
  return false;
}

/// False for an unused row, and for anything else that is not a box of a known class.
template <class T>
LOCKSTEP_HOST_DEVICE bool is_box(const T* row, int classes) {
  return row[kCorners] >= 0 && row[kCorners] < static_cast<T>(classes) && row[2] > row[0] && row[3] > row[1];
}
template <class T>
LOCKSTEP_HOST_DEVICE T area_of(const T* box) {
  return (box[2] - box[0]) * (box[3] - box[1]);
}
/// In cells: from the middle of cell `index` to the centre of the box.
template <class T>
LOCKSTEP_HOST_DEVICE T offset_of(const BoxGrid& grid, const T* box, int axis, int index) {
  return (box[axis] + box[2 + axis]) / (2 * static_cast<T>(grid.stride)) - (static_cast<T>(index) + T(0.5));
}

/// Whether the cells with `index` along `axis` can predict the box: they hold its centre, or their middle is
/// inside the box and nearer than the radius. A centre outside the grid counts for the nearest cell.
template <class T>
LOCKSTEP_HOST_DEVICE bool reaches(const BoxLoss& loss, const Extents& extents, const T* box, int axis,
                                  int index) {
  const T offset = offset_of(loss.grid, box, axis, index);
  const int last = (axis == 0 ? extents.height : extents.width) - 1;
  if ((offset >= T(-0.5) || index == 0) && (offset < T(0.5) || index == last)) return true;
  const T half = (box[2 + axis] - box[axis]) / (2 * static_cast<T>(loss.grid.stride));
  return std::fabs(offset) < lesser(half, static_cast<T>(loss.radius));
}

/// Orders two boxes at equal distance: by area, then by their values.
template <class T>
LOCKSTEP_HOST_DEVICE bool precedes(const T* a, const T* b) {
  if (area_of(a) != area_of(b)) return area_of(a) < area_of(b);
  for (int i = 0; i < kRowValues; ++i)
    if (a[i] != b[i]) return a[i] < b[i];
  return false;
}

/// The row of `target` that the cell must predict, or null. The order of the rows does not matter.
template <class T>
LOCKSTEP_HOST_DEVICE const T* assigned_box(const BoxLoss& loss, const Extents& extents, const Cell& cell,
                                           const T* target, std::int64_t rows) {
  const T* best = nullptr;
  T least = 0;
  for (const T* box = target; box != target + rows * kRowValues; box += kRowValues) {
    if (!is_box(box, extents.classes) || !reaches(loss, extents, box, 1, cell.at[1]) ||
        !reaches(loss, extents, box, 0, cell.at[0]))
      continue;
    // Not the Euclidean distance: a fused multiply-add would decide ties differently between backends.
    const T distance = std::fabs(offset_of(loss.grid, box, 0, cell.at[0])) +
                       std::fabs(offset_of(loss.grid, box, 1, cell.at[1]));
    if (best != nullptr && (distance > least || (distance == least && !precedes(box, best)))) continue;
    best = box;
    least = distance;
  }
  return best;
}

/// The loss of a cell's four box outputs, its gradient, and the target of the cell's objectness.
template <class T>
struct Regression {
  T value = 0, slope[kCorners] = {}, objectness = 1;
};

/// 5 smoothL1(offsets) + 7 smoothL1(log2 of the sides in anchors), as Racah et al. weight them.
template <class T, class Read>
LOCKSTEP_HOST_DEVICE Regression<T> smooth_l1_regression(const BoxGrid& grid, const Cell& cell, const T* box,
                                                        const Read& read) {
  Regression<T> result;
  for (int channel = 0; channel < kCorners; ++channel) {
    const int axis = channel % 2;
    const T wanted = channel < kSize ? offset_of(grid, box, axis, cell.at[axis])
                                     : std::log2((box[2 + axis] - box[axis]) / static_cast<T>(grid.anchor));
    const T error = read(channel) - wanted, size = std::fabs(error), weight = channel < kSize ? 5 : 7;
    result.value += weight * (size < 1 ? size * size / 2 : size - T(0.5));
    result.slope[channel] = weight * lesser(greater(error, T(-1)), T(1));
  }
  return result;
}

/// 1 - GIoU = 2 - I / U - U / H for the areas of the intersection, the union and the hull (Rezatofighi et
/// al., 2019).
template <class T, class Read>
LOCKSTEP_HOST_DEVICE Regression<T> giou_regression(const BoxGrid& grid, const Cell& cell, const T* box,
                                                   const Read& read) {
  T low[2], high[2], length[2], common[2], hull[2];
  for (int axis = 0; axis < 2; ++axis) {
    const T centre = position<T>(grid, cell.at[axis], read(kCentre + axis));
    length[axis] = side<T>(grid, read(kSize + axis));
    low[axis] = centre - length[axis] / 2;
    high[axis] = centre + length[axis] / 2;
    common[axis] = greater(lesser(high[axis], box[2 + axis]) - greater(low[axis], box[axis]), T(0));
    hull[axis] = greater(high[axis], box[2 + axis]) - lesser(low[axis], box[axis]);
  }
  const T inter = common[0] * common[1], united = length[0] * length[1] + area_of(box) - inter;
  const T outer = hull[0] * hull[1], iou = inter / united;
  const T by_area = iou / united - 1 / outer, by_inter = -1 / united - by_area;
  Regression<T> result;
  result.value = greater(2 - iou - united / outer, T(0));
  result.objectness = lesser(iou, T(1));
  for (int axis = 0; axis < 2; ++axis) {
    // An edge inside the target moves the intersection, and an edge outside it moves the hull.
    const T inside = common[axis] > 0 ? by_inter * common[1 - axis] : 0;
    const T outside = united / outer / hull[axis];
    const T by_high = high[axis] < box[2 + axis] ? inside : outside;
    const T by_low = -(low[axis] > box[axis] ? inside : outside);
    const T by_length = (by_high - by_low) / 2 + by_area * length[1 - axis];
    result.slope[kCentre + axis] = (by_high + by_low) * static_cast<T>(grid.stride);
    result.slope[kSize + axis] = by_length * length[axis] * T(0.6931471805599453);  // ln 2
  }
  return result;
}

/// Returns the cell's term of its frame's loss, and writes the gradient of every channel. `box` is the
/// result of assigned_box().
template <class T, class Read, class Write>
LOCKSTEP_HOST_DEVICE T cell_loss(const BoxLoss& loss, int classes, const Cell& cell, const T* box,
                                 const Read& read, const Write& write) {
  const T diameter = 2 * static_cast<T>(loss.radius);
  const T unit = 1 / greater(diameter * diameter, T(1));  // a box counts about once for any radius
  Regression<T> regression;
  T value = 0;
  if (box == nullptr) {
    regression.objectness = 0;
    for (int k = 0; k < classes; ++k) write(kFirstClass + k, T(0));
  } else {
    regression = loss.giou ? giou_regression(loss.grid, cell, box, read)
                           : smooth_l1_regression(loss.grid, cell, box, read);
    const ClassSoftmax<T> softmax(classes, read);
    const int label = static_cast<int>(box[kCorners]);
    value = static_cast<T>(loss.box_weight) * regression.value -
            softmax.log_probability(read(kFirstClass + label));
    for (int k = 0; k < classes; ++k) {
      const T probability = std::exp(softmax.log_probability(read(kFirstClass + k)));
      write(kFirstClass + k, unit * (k == label ? probability - 1 : probability));
    }
  }
  for (int channel = 0; channel < kCorners; ++channel)
    write(channel, unit * static_cast<T>(loss.box_weight) * regression.slope[channel]);
  const T weight = box == nullptr ? static_cast<T>(loss.background_weight) : 1;
  const T logit = object_logit<T>(loss.grid, read);
  const T slope = unit * weight * (logistic(logit) - regression.objectness);
  write(kObject, slope);
  write(kBackground, -slope);
  const T entropy = greater(logit, T(0)) - logit * regression.objectness;
  return unit * (value + weight * (entropy + std::log1p(std::exp(-std::fabs(logit)))));
}

}  // namespace lockstep::models::boxes
