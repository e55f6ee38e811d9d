#include "data/loader/transform.h"

#include <algorithm>
#include <limits>

namespace lockstep::data {
namespace {

std::vector<std::int64_t> sources_of(const AxisTransform& axis) {
  std::vector<std::int64_t> sources(static_cast<std::size_t>(axis.output));
  for (std::size_t i = 0; i < sources.size(); ++i) sources[i] = axis.source(static_cast<std::int64_t>(i));
  return sources;
}

template <class T>
void gather_pixels(const Transform& transform, const T* from, std::span<const T> padding, T* into) {
  const auto& [depth, height, width] = transform.axes;
  const auto planes = sources_of(depth), rows = sources_of(height), columns = sources_of(width);
  for (const T outside : padding) {
    for (const std::int64_t plane : planes) {
      for (const std::int64_t row : rows) {
        if (plane < 0 || row < 0) {
          into = std::fill_n(into, columns.size(), outside);
          continue;
        }
        const T* line = from + (plane * height.stored + row) * width.stored;
        for (const std::int64_t column : columns) *into++ = column < 0 ? outside : line[column];
      }
    }
    from += depth.stored * height.stored * width.stored;
  }
}

/// Rolls a periodic axis so that its window is in the middle, and moves the window there.
AxisTransform centring_roll(AxisTransform& axis) {
  AxisTransform roll{
      .stored = axis.stored, .output = axis.stored, .length = axis.stored, .border = Border::wrap};
  if (axis.border == Border::wrap) roll.start = axis.start - (axis.stored - axis.length) / 2;
  axis.start -= roll.start;
  return roll;
}

void flip_plane(const AxisTransform& height, const AxisTransform& width, float* plane) {
  const std::int64_t columns = width.output;
  for (std::int64_t row = 0; width.flipped && row < height.output; ++row)
    std::reverse(plane + row * columns, plane + (row + 1) * columns);
  for (std::int64_t row = 0; height.flipped && row < height.output / 2; ++row)
    std::swap_ranges(plane + row * columns, plane + (row + 1) * columns,
                     plane + (height.output - 1 - row) * columns);
}

}  // namespace

std::int64_t AxisTransform::source(std::int64_t pixel) const {
  if (flipped) pixel = output - 1 - pixel;
  const std::int64_t place = start + (length == output ? pixel : (2 * pixel + 1) * length / (2 * output));
  if (place >= 0 && place < stored) return place;
  if (border == Border::constant) return -1;
  if (border == Border::wrap) return (place % stored + stored) % stored;
  const std::int64_t mirrored = place < 0 ? input_pixel - 1 - place : 2 * stored - input_pixel - 1 - place;
  return std::clamp<std::int64_t>(mirrored, 0, stored - 1);
}

std::vector<Interval> AxisTransform::map(Interval interval) const {
  constexpr double kFar = std::numeric_limits<double>::infinity();
  const auto size = static_cast<double>(stored), pixel = static_cast<double>(input_pixel);
  const auto first = static_cast<double>(start), window = static_cast<double>(length);
  const auto extent = static_cast<double>(output);
  std::vector<Interval> seen;
  const auto add = [&](Interval copy, Interval within) {
    const double low = (std::max({copy.low, within.low, first}) - first) * extent / window;
    const double high = (std::min({copy.high, within.high, first + window}) - first) * extent / window;
    if (low < high) seen.push_back(flipped ? Interval{extent - high, extent - low} : Interval{low, high});
  };
  if (border == Border::wrap) {
    for (std::int64_t turn = start / stored - 2; turn * stored < start + length; ++turn) {
      const auto shift = static_cast<double>(turn * stored);
      add({interval.low + shift, interval.high + shift}, {-kFar, kFar});
    }
    return seen;
  }
  add(interval, {0, size});
  if (border == Border::reflect) {
    add({pixel - interval.high, pixel - interval.low}, {-kFar, 0});
    add({2 * size - pixel - interval.high, 2 * size - pixel - interval.low}, {size, kFar});
  }
  return seen;
}

Box Transform::box() const {
  return {static_cast<double>(axes[1].start), static_cast<double>(axes[2].start),
          static_cast<double>(axes[1].length), static_cast<double>(axes[2].length)};
}

Transform Transform::refined(const VolumeSize& factors) const {
  Transform fine = *this;
  for (std::size_t i = 0; i < axes.size(); ++i) {
    AxisTransform& axis = fine.axes[i];
    for (std::int64_t* pixels : {&axis.stored, &axis.output, &axis.start, &axis.length, &axis.input_pixel})
      *pixels *= factors[i];
  }
  return fine;
}

void Transform::apply(const std::int32_t* from, std::span<const std::int32_t> padding,
                      std::int32_t* into) const {
  gather_pixels(*this, from, padding, into);
}

void Transform::apply(const float* from, std::span<const float> padding, float* into) const {
  const auto& [depth, height, width] = axes;
  if (height.length == height.output && width.length == width.output)
    return gather_pixels(*this, from, padding, into);
  Transform centred = *this;
  const Transform roll{{AxisTransform{}, centring_roll(centred.axes[1]), centring_roll(centred.axes[2])}};
  const bool rolls = roll.axes[1].start != 0 || roll.axes[2].start != 0;
  const std::int64_t stored_plane = height.stored * width.stored, output_plane = height.output * width.output;
  std::vector<float> rolled(rolls ? static_cast<std::size_t>(stored_plane) : 0);
  const Resampler resampler({height.stored, width.stored}, centred.box(), {height.output, width.output});
  for (const float outside : padding) {
    for (const std::int64_t plane : sources_of(depth)) {
      if (plane < 0) {
        into = std::fill_n(into, output_plane, outside);
        continue;
      }
      if (rolls) gather_pixels(roll, from + plane * stored_plane, padding.first(1), rolled.data());
      resampler.apply(rolls ? rolled.data() : from + plane * stored_plane, into);
      flip_plane(height, width, into);
      into += output_plane;
    }
    from += depth.stored * stored_plane;
  }
}

}  // namespace lockstep::data
