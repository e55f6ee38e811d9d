#include "models/ops/cpu/convolution/tile_transforms.h"

#include "models/ops/cpu/convolution/winograd_points.h"

namespace lockstep::models::cpu {
namespace {

/// Walks over consecutive tiles and finds their kSide x kSide pixels in an image.
template <int kSide>
class TileCursor {
 public:
  LOCKSTEP_INLINE TileCursor(const Tiling& tiling, const TiledImage& image, std::int64_t tile)
      : size_(image.size), step_(image.step), tiles_(tiling.tiles), channels_(image.channels) {
    at_ = {tile / tiles_.x / tiles_.y % tiles_.z, tile / tiles_.x % tiles_.y, tile % tiles_.x};
    image_ = tile / tiles_.x / tiles_.y / tiles_.z;
    for (std::int64_t i = 0; i < kPixels; ++i)
      offsets_[i] = (i / kSide * step_.y * size_.x + i % kSide * step_.x) * channels_;
  }
  LOCKSTEP_INLINE void advance() {
    if (++at_.x < tiles_.x) return;
    at_.x = 0;
    if (++at_.y < tiles_.y) return;
    at_.y = 0;
    if (++at_.z < tiles_.z) return;
    at_.z = 0;
    ++image_;
  }
  /// Pixels that the image does not contain are at `outside`.
  template <class T>
  LOCKSTEP_INLINE void locate(const Voxel& phase, T* data, T* outside, T* (&pixels)[kSide * kSide]) const {
    constexpr std::int64_t kEdge = kSide == 1 ? 1 : kWinogradTile;
    const Voxel corner{at_.z * step_.z + phase.z, at_.y * kEdge * step_.y + phase.y,
                       at_.x * kEdge * step_.x + phase.x};
    const std::int64_t first =
        (((image_ * size_.z + corner.z) * size_.y + corner.y) * size_.x + corner.x) * channels_;
    const auto inside = [&](std::int64_t row, std::int64_t column) LOCKSTEP_INLINED {
      return below(corner.z, size_.z) && below(corner.y + row * step_.y, size_.y) &&
             below(corner.x + column * step_.x, size_.x);
    };
    if (inside(0, 0) && inside(kSide - 1, kSide - 1)) {
      for (std::int64_t i = 0; i < kPixels; ++i) pixels[i] = data + (first + offsets_[i]);
      return;
    }
    for (std::int64_t row = 0; row < kSide; ++row)
      for (std::int64_t column = 0, i = row * kSide; column < kSide; ++column, ++i)
        pixels[i] = inside(row, column) ? data + (first + offsets_[i]) : outside;
  }

 private:
  static constexpr std::int64_t kPixels = std::int64_t{kSide} * kSide;
  LOCKSTEP_INLINE static bool below(std::int64_t index, std::int64_t size) {
    return static_cast<std::uint64_t>(index) < static_cast<std::uint64_t>(size);
  }
  Voxel size_, step_, tiles_, at_;
  std::int64_t channels_, image_ = 0;
  std::int64_t offsets_[kPixels] = {};
};

/// kSide pixels per axis: 6 are a source, 4 the gradient of a result, and 1 is copied.
template <int kLanes, int kSide>
LOCKSTEP_INLINE void pixels_to_points(const float* const (&pixels)[kSide * kSide], std::int64_t channel,
                                      float* to, std::int64_t stride) {
  using V = typename Wide<kLanes>::Value;
  const auto load = [&](int y, int x, V& v)
                        LOCKSTEP_INLINED { v = at<kLanes>(pixels[y * kSide + x] + channel).value; };
  const auto store = [&](int y, int x, const V& v)
                         LOCKSTEP_INLINED { at<kLanes>(to + (y * 6 + x) * stride).value = v; };
  if constexpr (kSide == 6) {
    transform_square<V, 6, 6>([](const V(&d)[6], V(&o)[6]) LOCKSTEP_INLINED { input_transform(d, o); }, load,
                              store);
  } else if constexpr (kSide == 4) {
    transform_square<V, 4, 6>(
        [](const V(&d)[4], V(&o)[6]) LOCKSTEP_INLINED { output_transform_adjoint(d, o); }, load, store);
  } else {
    at<kLanes>(to).value = at<kLanes>(pixels[0] + channel).value;
  }
}

template <int kSide>
void read_tiles(const Tiling& tiling, const TiledImage& image, const Range& tiles, const TileReader& reader,
                const Panels& panels) {
  on_vectors(tiling.lanes(), [&](auto lanes) LOCKSTEP_INLINED {
    constexpr int kLanes = decltype(lanes)::value;
    const std::int64_t channels = image.channels;
    TileCursor<kSide> cursor(tiling, image, tiles.first);
    for (std::int64_t row = 0; row < tiles.count; ++row, cursor.advance()) {
      Panels to = panels.from(0, row);
      for (const Voxel& phase : image.phases) {
        const float* pixels[kSide * kSide];
        cursor.locate(phase, reader.image, reader.zeros, pixels);
        for (std::int64_t first = 0; first < channels; first += kPanel, to = to.from(1))
          for (std::int64_t c = 0; c < std::min(kPanel, channels - first); c += kLanes)
            pixels_to_points<kLanes, kSide>(pixels, first + c, to.data + c, to.point_stride);
      }
    }
  });
}

template <int kLanes, int kSide>
LOCKSTEP_INLINE void points_to_pixels(const float* from, std::int64_t stride, const TileWriter& writer,
                                      float* const (&pixels)[kSide * kSide], std::int64_t channel) {
  using V = typename Wide<kLanes>::Value;
  V bias = {};
  if (writer.bias != nullptr) bias = at<kLanes>(writer.bias + channel).value;
  const auto load = [&](int y, int x, V& v)
                        LOCKSTEP_INLINED { v = at<kLanes>(from + (y * 6 + x) * stride).value; };
  const auto store = [&](int y, int x, const V& v) LOCKSTEP_INLINED {
    auto& to = at<kLanes>(pixels[y * kSide + x] + channel);
    const V sum = v + (writer.add ? to.value : bias);
    to.value = sum < 0 ? sum * writer.slope : sum;
  };
  if constexpr (kSide == 1) {
    V v;
    load(0, 0, v);
    store(0, 0, v);
  } else {
    transform_square<V, 6, 4>([](const V(&m)[6], V(&y)[4]) LOCKSTEP_INLINED { output_transform(m, y); }, load,
                              store);
  }
}

template <int kSide>
void write_tiles(const Tiling& tiling, const Range& tiles, const Voxel& phase, const Range& channels,
                 const Panels& panels, const TileWriter& result) {
  on_vectors(tiling.lanes(), [&](auto lanes) LOCKSTEP_INLINED {
    constexpr int kLanes = decltype(lanes)::value;
    const TileWriter writer = result;  // stores to the image cannot change a copy
    const auto [start, count] = channels;
    TileCursor<kSide> cursor(tiling, tiling.result, tiles.first);
    for (std::int64_t row = 0; row < tiles.count; ++row, cursor.advance()) {
      float* pixels[kSide * kSide];
      cursor.locate(phase, writer.image, writer.outside, pixels);
      Panels from = panels.from(0, row);
      for (std::int64_t first = 0; first < count; first += kPanel, from = from.from(1))
        for (std::int64_t c = 0; c < std::min(kPanel, count - first); c += kLanes)
          points_to_pixels<kLanes, kSide>(from.data + c, from.point_stride, writer, pixels,
                                          start + first + c);
    }
  });
}

}  // namespace

void transform_sources(const Tiling& tiling, const Range& tiles, const TileReader& source, const Panels& to) {
  (tiling.winograd() ? read_tiles<6> : read_tiles<1>)(tiling, tiling.source, tiles, source, to);
}

void transform_result_gradients(const Tiling& tiling, const Range& tiles, const TileReader& gradient,
                                const Panels& to) {
  (tiling.winograd() ? read_tiles<4> : read_tiles<1>)(tiling, tiling.result, tiles, gradient, to);
}

void transform_results(const Tiling& tiling, const Range& tiles, const Voxel& phase, const Range& channels,
                       const Panels& from, const TileWriter& result) {
  (tiling.winograd() ? write_tiles<4> : write_tiles<1>)(tiling, tiles, phase, channels, from, result);
}

}  // namespace lockstep::models::cpu
