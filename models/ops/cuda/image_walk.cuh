// Walks over the pixels of channels-last images, a vector of channels at a time; numbers of places are 32
// bits, because a division by 64 bits costs more than the memory that a place touches.
#pragma once

#include <cstdint>

#include "core/shape.h"
#include "models/ops/cuda/aligned_vector.cuh"
#include "models/ops/spatial.h"

namespace lockstep::models::cuda {

/// Sizes of an image batch [n, h, w, c] in vectors of channels. Each plane of a volume counts as an image.
struct ImageSize {
  std::uint32_t n, h, w, vectors;
  [[nodiscard]] __host__ __device__ std::uint32_t places() const { return n * h * w * vectors; }
};
[[nodiscard]] inline ImageSize image_size(const Shape& shape, int vector) {
  const auto narrow = [](std::int64_t i) { return static_cast<std::uint32_t>(i); };
  const PerAxis extents = volume_extents(shape);
  return {narrow(shape[0] * extents[0]), narrow(extents[1]), narrow(extents[2]), narrow(shape[1] / vector)};
}

/// One vector of one pixel.
struct PixelVector {
  std::uint32_t n;
  int row, col;
  std::uint32_t vector;
};
__device__ __forceinline__ PixelVector vector_at(std::uint32_t place, const ImageSize& size) {
  const std::uint32_t pixel = place / size.vectors, line = pixel / size.w;
  return {line / size.h, static_cast<int>(line % size.h), static_cast<int>(pixel % size.w),
          place % size.vectors};
}
/// The same place in plane `plane` of its volume, if volumes have `to_depth` planes instead of `depth`.
__device__ __forceinline__ PixelVector in_plane(PixelVector here, int depth, int plane, int to_depth) {
  here.n = here.n / depth * to_depth + plane;
  return here;
}
/// The vector of pixel (row, col) in the same image and channels.
__device__ __forceinline__ std::int64_t place_of(const PixelVector& here, int row, int col,
                                                 const ImageSize& size) {
  return ((static_cast<std::int64_t>(here.n) * size.h + row) * size.w + col) * size.vectors + here.vector;
}

}  // namespace lockstep::models::cuda
