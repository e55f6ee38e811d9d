#include "models/ops/cpu/convolution/winograd_loops.h"

#include <algorithm>

#include "core/tiled_gemm.h"
#include "models/ops/cpu/convolution/winograd_points.h"

namespace lockstep::models::cpu {
namespace {

/// Where the pixels of a tile lie; those beyond the image are at `beyond`.
template <int kSide, class T>
LOCKSTEP_INLINE void find_pixels(const WinogradTiles& g, std::int64_t tile, bool result, T* image, T* beyond,
                                 T* (&pixels)[kSide * kSide]) {
  const std::int64_t height = result ? g.out_height : g.height, width = result ? g.out_width : g.width;
  const std::int64_t channels = result ? g.out : g.in;
  const std::int64_t left = tile % g.across() * 4 - (result ? 0 : g.left);
  const std::int64_t top = tile / g.across() % g.down() * 4 - (result ? 0 : g.top);
  T* first = image + tile / g.across() / g.down() * height * width * channels;
  for (int y = 0; y < kSide; ++y)
    for (int x = 0; x < kSide; ++x) {
      const std::int64_t row = top + y, column = left + x;
      const bool inside = row >= 0 && row < height && column >= 0 && column < width;
      pixels[y * kSide + x] = inside ? first + (row * width + column) * channels : beyond;
    }
}

/// to [36, step, in]: the source of one tile at its points.
template <int kLanes>
LOCKSTEP_INLINE void transform_input(const WinogradTiles& g, std::int64_t tile, const float* source,
                                     const float* zeros, std::int64_t step, float* to) {
  using V = typename Wide<kLanes>::Value;
  const float* pixels[36];
  find_pixels<6>(g, tile, false, source, zeros, pixels);
  for (std::int64_t c = 0; c < g.in; c += kLanes)
    transform_square<V, 6, 6>(
        [](const V(&d)[6], V(&o)[6]) LOCKSTEP_INLINED { input_transform(d, o); },
        [&](int y, int x, V& v) LOCKSTEP_INLINED { v = at<kLanes>(pixels[y * 6 + x] + c).value; },
        [&](int y, int x, const V& v)
            LOCKSTEP_INLINED { at<kLanes>(to + (y * 6 + x) * step * g.in + c).value = v; });
}

/// The result of one tile from its products [36, step, out].
template <int kLanes>
LOCKSTEP_INLINE void transform_output(const WinogradTiles& g, std::int64_t tile, const float* products,
                                      std::int64_t step, const WinogradEpilogue& end, float* result,
                                      float* beyond) {
  using V = typename Wide<kLanes>::Value;
  float* pixels[16];
  find_pixels<4>(g, tile, true, result, beyond, pixels);
  for (std::int64_t c = 0; c < g.out; c += kLanes) {
    V bias = {};
    if (end.bias != nullptr) bias = at<kLanes>(end.bias + c).value;
    transform_square<V, 6, 4>([](const V(&m)[6], V(&y)[4]) LOCKSTEP_INLINED { output_transform(m, y); },
                              [&](int y, int x, V& to) LOCKSTEP_INLINED {
                                to = at<kLanes>(products + (y * 6 + x) * step * g.out + c).value;
                              },
                              [&](int y, int x, const V& v) LOCKSTEP_INLINED {
                                const V sum = v + bias;
                                at<kLanes>(pixels[y * 4 + x] + c).value = sum < 0 ? sum * end.slope : sum;
                              });
  }
}

/// to [36, step, out] in strips: the gradient of one tile's results at its points, in row `place`.
template <int kLanes>
LOCKSTEP_INLINE void transform_gradient(const WinogradTiles& g, std::int64_t tile, const float* gradient,
                                        const float* zeros, std::int64_t place, std::int64_t step,
                                        float* to) {
  using V = typename Wide<kLanes>::Value;
  const float* pixels[16];
  find_pixels<4>(g, tile, true, gradient, zeros, pixels);
  for (std::int64_t c = 0; c < g.out; c += kLanes)
    transform_square<V, 4, 6>(
        [](const V(&y)[4], V(&o)[6]) LOCKSTEP_INLINED { output_transform_adjoint(y, o); },
        [&](int y, int x, V& v) LOCKSTEP_INLINED { v = at<kLanes>(pixels[y * 4 + x] + c).value; },
        [&](int y, int x, const V& v) LOCKSTEP_INLINED {
          at<kLanes>(to + (y * 6 + x) * step * g.out + place_in_strips<kLanes>(place, c, g.out, step)).value =
              v;
        });
}

/// Vectors that divide both numbers of channels.
int lanes_for(std::int64_t in, std::int64_t out) { return (in | out) % 16 == 0 ? 16 : 8; }

/// Loads a vector of numbers that lie `step` apart.
template <int kLanes>
LOCKSTEP_INLINE void collect(const float* from, std::int64_t step, typename Wide<kLanes>::Value& to) {
  if (step == 1) {
    to = at<kLanes>(from).value;
    return;
  }
  to = typename Wide<kLanes>::Value{};
  for (int i = 0; i < kLanes; ++i) to[i] = from[i * step];
}

}  // namespace

void transform_filter(const float* weight, std::int64_t in, std::int64_t out, Taps taps, const Range& depth,
                      float* points) {
  const bool back = taps == Taps::back;
  const std::int64_t rows = back ? out : in, columns = back ? in : out;
  const std::int64_t row = back ? 1 : out, column = back ? out : 1, tap = in * out;
  on_vectors(lanes_for(in, out), [&](auto lanes) LOCKSTEP_INLINED {
    constexpr int kLanes = decltype(lanes)::value;
    using V = typename Wide<kLanes>::Value;
    for (std::int64_t i = depth.first; i < depth.first + depth.count; ++i)
      for (std::int64_t j = 0; j < columns; j += kLanes)
        transform_square<V, 3, 6>(
            [](const V(&g)[3], V(&o)[6]) LOCKSTEP_INLINED { filter_transform(g, o); },
            [&](int y, int x, V& to) LOCKSTEP_INLINED {
              const int from = back ? 8 - (y * 3 + x) : y * 3 + x;
              collect<kLanes>(weight + from * tap + i * row + j * column, column, to);
            },
            [&](int y, int x, const V& v) LOCKSTEP_INLINED {
              at<kLanes>(points + (y * 6 + x) * columns * rows + place_in_strips<kLanes>(i, j, columns, rows))
                  .value = v;
            });
  });
}

std::int64_t block_floats(const WinogradTiles& g, std::int64_t block) {
  return kWinogradPoints * block * (g.in + g.out) + g.in + g.out;
}

void convolve_tiles(const WinogradTiles& g, const Range& range, std::int64_t block, const float* source,
                    const float* points, const WinogradEpilogue& end, float* result, float* scratch) {
  float* sources = scratch;
  float* products = sources + kWinogradPoints * block * g.in;
  float *zeros = products + kWinogradPoints * block * g.out, *beyond = zeros + g.in;
  std::fill_n(zeros, g.in, 0.0F);
  on_vectors(lanes_for(g.in, g.out), [&](auto lanes) LOCKSTEP_INLINED {
    constexpr int kLanes = decltype(lanes)::value;
    for (std::int64_t done = 0; done < range.count; done += block) {
      const std::int64_t count = std::min(block, range.count - done), first = range.first + done;
      for (std::int64_t i = 0; i < count; ++i)
        transform_input<kLanes>(g, first + i, source, zeros, block, sources + i * g.in);
      for (int p = 0; p < kWinogradPoints; ++p)
        multiply_all<kLanes, false>({sources + p * block * g.in, g.in, 1}, points + p * g.in * g.out, g.in,
                                    products + p * block * g.out, {count, g.in, g.out});
      for (std::int64_t i = 0; i < count; ++i)
        transform_output<kLanes>(g, first + i, products + i * g.out, block, end, result, beyond);
    }
  });
}

void transform_tiles(const WinogradTiles& g, const Range& range, std::int64_t place, const float* source,
                     const float* gradient, const TransformedTiles& block) {
  on_vectors(lanes_for(g.in, g.out), [&](auto lanes) LOCKSTEP_INLINED {
    constexpr int kLanes = decltype(lanes)::value;
    for (std::int64_t i = 0; i < range.count; ++i) {
      const std::int64_t tile = range.first + i, to = place + i;
      transform_input<kLanes>(g, tile, source, block.zeros, block.step, block.sources + to * g.in);
      transform_gradient<kLanes>(g, tile, gradient, block.zeros, to, block.step, block.gradients);
    }
  });
}

void add_point(const WinogradTiles& g, const TransformedTiles& block, std::int64_t count, int point,
               float* sums) {
  on_vectors(lanes_for(g.in, g.out), [&](auto lanes) LOCKSTEP_INLINED {
    multiply_all<decltype(lanes)::value, true>({block.sources + point * block.step * g.in, 1, g.in},
                                               block.gradients + point * block.step * g.out, block.step, sums,
                                               {g.in, count, g.out});
  });
}

void add_filter_gradient(const float* sums, std::int64_t in, std::int64_t out, const Range& rows, bool add,
                         float* weight) {
  on_vectors(lanes_for(in, out), [&](auto lanes) LOCKSTEP_INLINED {
    constexpr int kLanes = decltype(lanes)::value;
    using V = typename Wide<kLanes>::Value;
    for (std::int64_t i = rows.first * out; i < (rows.first + rows.count) * out; i += kLanes)
      transform_square<V, 6, 3>(
          [](const V(&u)[6], V(&g)[3]) LOCKSTEP_INLINED { filter_transform_adjoint(u, g); },
          [&](int y, int x, V& to)
              LOCKSTEP_INLINED { to = at<kLanes>(sums + (y * 6 + x) * in * out + i).value; },
          [&](int y, int x, const V& v) LOCKSTEP_INLINED {
            auto& to = at<kLanes>(weight + (y * 3 + x) * in * out + i);
            to.value = add ? to.value + v : v;
          });
  });
}

}  // namespace lockstep::models::cpu
