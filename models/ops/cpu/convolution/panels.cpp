#include "models/ops/cpu/convolution/panels.h"

#include <bit>

#include "core/vectors.h"

namespace lockstep::models::cpu {
namespace {

/// A block of c that stays in registers, and its operands.
struct RegisterBlock {
  const float *a = nullptr, *b = nullptr;
  float* c = nullptr;
  bool add = false;
  /// The next point's operands, of which this block prefetches its share: a cache line of each for every two
  /// steps along the depth.
  const float *next_a = nullptr, *next_b = nullptr;
};

template <int kLanes, int kRows, int kVectors>
using Accumulators = typename Wide<kLanes>::Value[kRows][kVectors];

template <int kLanes, int kRows, int kVectors, bool kTransposed>
LOCKSTEP_INLINE void add_outer_product(const float* a, const float* b,
                                       Accumulators<kLanes, kRows, kVectors>& sums) {
  typename Wide<kLanes>::Value right[kVectors];
  for (std::int64_t j = 0; j < kVectors; ++j) right[j] = at<kLanes>(b + j * kLanes).value;
  for (std::int64_t r = 0; r < kRows; ++r) {
    const float left = a[kTransposed ? r : r * kPanel];
    for (std::int64_t j = 0; j < kVectors; ++j) sums[r][j] += left * right[j];
  }
}

template <int kLanes, int kRows, int kVectors, bool kTransposed>
LOCKSTEP_INLINE void add_outer_products(RegisterBlock block, std::int64_t depth,
                                        Accumulators<kLanes, kRows, kVectors>& sums) {
  constexpr std::int64_t kStep = kTransposed ? kPanel : 1;
  const float *a = block.a, *b = block.b;
  for (std::int64_t i = 0; i < depth / 2; ++i, a += 2 * kStep, b += 2 * kPanel) {
    __builtin_prefetch(block.next_a + 16 * i, 0, 2);
    __builtin_prefetch(block.next_b + 16 * i, 0, 2);
    add_outer_product<kLanes, kRows, kVectors, kTransposed>(a, b, sums);
    add_outer_product<kLanes, kRows, kVectors, kTransposed>(a + kStep, b + kPanel, sums);
  }
  if (kTransposed && depth % 2 != 0) add_outer_product<kLanes, kRows, kVectors, kTransposed>(a, b, sums);
}

template <int kLanes, int kRows, int kVectors, bool kTransposed>
LOCKSTEP_INLINE void multiply_block(const PanelProducts& p, const RegisterBlock& block,
                                    Prefetcher& prefetcher) {
  using V = typename Wide<kLanes>::Value;
  Accumulators<kLanes, kRows, kVectors> sums;
  for (std::int64_t r = 0; r < kRows; ++r)
    for (std::int64_t j = 0; j < kVectors; ++j)
      sums[r][j] = block.add ? at<kLanes>(block.c + r * kPanel + j * kLanes).value : V{};
  for (std::int64_t part = 0; part < panels_in(p.depth); ++part) {
    const std::int64_t in_a = part * (kTransposed ? kPanel * kPanel : p.a.panel_stride);
    const std::int64_t in_b = kTransposed ? in_a : part * p.b.panel_stride;
    prefetcher.advance();
    add_outer_products<kLanes, kRows, kVectors, kTransposed>(
        {.a = block.a + in_a,
         .b = block.b + in_b,
         .next_a = block.next_a + (kTransposed ? in_a / 4 : in_a),
         .next_b = block.next_b + (kTransposed ? in_b / 4 : in_b)},
        panel_width(p.depth, part), sums);
  }
  for (std::int64_t r = 0; r < kRows; ++r)
    for (std::int64_t j = 0; j < kVectors; ++j)
      at<kLanes>(block.c + r * kPanel + j * kLanes).value = sums[r][j];
}

/// All rows of `kVectors` vectors of c, from `column` on.
template <int kLanes, int kVectors, bool kTransposed>
LOCKSTEP_INLINE void multiply_columns(const PanelProducts& p, int point, int next, std::int64_t column,
                                      Prefetcher& prefetcher) {
  const float *a = p.a.data + point * p.a.point_stride, *b = p.b.data + point * p.b.point_stride + column;
  const float *next_a = p.a.data + next * p.a.point_stride, *next_b = p.b.data + next * p.b.point_stride;
  float* c = p.c.data + point * p.c.point_stride + column;
  const bool add = (p.adding >> point & 1U) != 0;
  std::int64_t row = 0;
  const auto take = [&](auto rows) LOCKSTEP_INLINED {
    for (; row + rows <= p.rows; row += rows) {
      const std::int64_t share = row * (kTransposed ? p.depth : kPanel);
      multiply_block<kLanes, decltype(rows)::value, kVectors, kTransposed>(
          p,
          {a + row * (kTransposed ? 1 : kPanel), b, c + row * kPanel, add, next_a + share,
           next_b + (kTransposed ? share : share % (kPanel * kPanel))},
          prefetcher);
    }
  };
  constexpr int kMostRows = kLanes == 16 ? 8 : 6;  // AVX-512 has 32 registers, AVX2 16
  take(std::integral_constant<int, kMostRows>{});
  if constexpr (!kTransposed || kLanes != 16) {  // channels are multiples of the lanes
    take(std::integral_constant<int, 4>{});
    take(std::integral_constant<int, 2>{});
  }
  if constexpr (!kTransposed) take(std::integral_constant<int, 1>{});
}

template <bool kTransposed>
void multiply_points(const PanelProducts& products, Prefetcher& prefetcher) {
  on_vectors(products.lanes, [&](auto lanes) LOCKSTEP_INLINED {
    constexpr std::int64_t kLanes = decltype(lanes)::value;
    const PanelProducts p = products;  // stores through c cannot change a copy
    for (std::uint64_t left = p.points; left != 0;) {
      const int point = std::countr_zero(left);
      left &= left - 1;
      const int next = left != 0 ? std::countr_zero(left) : point;
      std::int64_t column = 0;
      for (; column + 2 * kLanes <= p.columns; column += 2 * kLanes)
        multiply_columns<kLanes, 2, kTransposed>(p, point, next, column, prefetcher);
      if (column < p.columns) multiply_columns<kLanes, 1, kTransposed>(p, point, next, column, prefetcher);
    }
  });
}

}  // namespace

void multiply_panels(const PanelProducts& products, Prefetcher& prefetcher) {
  multiply_points<false>(products, prefetcher);
}
void multiply_transposed_panels(const PanelProducts& products, Prefetcher& prefetcher) {
  multiply_points<true>(products, prefetcher);
}

}  // namespace lockstep::models::cpu
