#include "models/ops/cpu/channels_last.h"

#include <vector>

#include "models/ops/cpu/parallel.h"
#include "models/ops/cpu/rowwise.h"
#include "models/ops/cpu/vector_transpose.h"
#include "models/ops/spatial.h"

namespace lockstep::models::cpu {
namespace {

/// to [count, channels] from `count` pixels of planes that are `plane` elements apart.
void interleave_planes(const float* from, std::int64_t plane, std::int64_t channels, std::int64_t count,
                       float* to) {
  on_vectors(channels % 16 == 0 ? 16 : 8, [&](auto lanes) LOCKSTEP_INLINED {
    std::int64_t channel = 0;
    const auto copy = [&](std::int64_t first_pixel, std::int64_t end_channel) LOCKSTEP_INLINED {
      for (std::int64_t c = channel; c < end_channel; ++c)
        for (std::int64_t i = first_pixel; i < count; ++i) to[i * channels + c] = from[c * plane + i];
    };
    const auto squares = [&](auto side) LOCKSTEP_INLINED {
      for (; channel + side <= channels; channel += side) {
        std::int64_t i = 0;
        for (; i + side <= count; i += side)
          transpose_square<decltype(side)::value>(from + channel * plane + i, plane,
                                                  to + i * channels + channel, channels);
        copy(i, channel + side);
      }
    };
    squares(lanes);
    squares(std::integral_constant<int, 4>{});
    copy(0, channels);
  });
}

}  // namespace

template <class T>
void store_channels_last(const float* dense, const Shape& batch, T* stored, int threads) {
  constexpr std::int64_t kCachedElements = 16384;
  const std::int64_t channels = batch[1], pixels = pixels_of(batch);
  const Cut parts = cut(pixels, std::max<std::int64_t>(kCachedElements / channels / 16, 1) * 16, pixels + 1);
  parallel_for(threads, batch[0] * parts.pieces, [&](std::int64_t task) {
    const std::int64_t image = task / parts.pieces, first = parts.first(task % parts.pieces);
    const std::int64_t count = parts.size(task % parts.pieces);
    const float* from = dense + image * channels * pixels + first;
    T* to = stored + (image * pixels + first) * channels;
    if constexpr (std::is_same_v<T, float>) {
      interleave_planes(from, pixels, channels, count, to);
    } else {
      std::vector<float> ordered(static_cast<std::size_t>(count * channels));
      interleave_planes(from, pixels, channels, count, ordered.data());
      store(ordered.data(), to, count * channels, false, 1);
    }
  });
}

template void store_channels_last(const float*, const Shape&, float*, int);
template void store_channels_last(const float*, const Shape&, Bf16*, int);

}  // namespace lockstep::models::cpu
