// Products of tall matrices with a few columns. Sums run in lanes of fixed number, so bits do not depend on
// the instruction set.
#include <cmath>

#include "comm/compress/cpu/cpu_kernels.h"
#include "comm/compress/cpu/inline.h"
#include "comm/compress/cpu/normalised_blocks.h"
#include "core/device/memory.h"
#include "core/tiled_gemm.h"

namespace lockstep::comm {
namespace {

/// A dot product adds element i to lane i mod 64, and then the lanes in a fixed tree.
constexpr std::int64_t kDotLanes = 64;
/// P = M Q goes through this many rows, columns of Q and columns of M at a time, which fit the L1 cache.
constexpr std::int64_t kDotRows = 4, kDotFactors = 16, kDotPanel = 512;
/// The other products take this many rows of M at a time.
constexpr std::int64_t kRowBlock = 8;

using DotLanes = float[kDotFactors][kDotLanes];

/// Adds `count` (a multiple of 64) products to the lanes of kRows x kFactors dot products, in registers.
template <int kLanes, int kRows, int kFactors>
LOCKSTEP_INLINE void add_to_lanes(const float* m, const float* q, std::int64_t stride, std::int64_t count,
                                  DotLanes* lanes, std::int64_t factor) {
  using Vector = typename Wide<kLanes>::Value;
  for (std::int64_t lane = 0; lane < kDotLanes; lane += kLanes) {
    Vector sums[kRows][kFactors];
    for (std::int64_t row = 0; row < kRows; ++row)
      for (std::int64_t j = 0; j < kFactors; ++j)
        sums[row][j] = at<kLanes>(lanes[row][factor + j] + lane).value;
    for (std::int64_t i = lane; i < count; i += kDotLanes) {
      for (std::int64_t j = 0; j < kFactors; ++j) {
        const Vector right = at<kLanes>(q + j * stride + i).value;
        for (std::int64_t row = 0; row < kRows; ++row)
          sums[row][j] += at<kLanes>(m + row * stride + i).value * right;
      }
    }
    for (std::int64_t row = 0; row < kRows; ++row)
      for (std::int64_t j = 0; j < kFactors; ++j)
        at<kLanes>(lanes[row][factor + j] + lane).value = sums[row][j];
  }
}

/// The dot product whose lanes lack only the products of the last `count` (below 64) elements.
LOCKSTEP_INLINE float finish_dot(float* lanes, const float* x, const float* y, std::int64_t count) {
  for (std::int64_t lane = 0; lane < count; ++lane) lanes[lane] += x[lane] * y[lane];
  for (std::int64_t lane = 0; lane < 16; ++lane)
    lanes[lane] = (lanes[lane] + lanes[lane + 16]) + (lanes[lane + 32] + lanes[lane + 48]);
  return added_lanes(lanes);
}

/// p[j * matrix.rows + row] = row of m . column j of q, for kRows rows and at most kDotFactors columns.
template <int kLanes, int kRows>
LOCKSTEP_INLINE void dot_rows(const float* m, const float* q, std::int64_t factors, Matrix matrix, float* p) {
  constexpr int kAtOnce = kRows == 1 ? 1 : 2;
  alignas(64) DotLanes lanes[kRows] = {};
  const std::int64_t stride = matrix.columns, whole = stride / kDotLanes * kDotLanes;
  for (std::int64_t first = 0; first < whole; first += kDotPanel) {
    const std::int64_t count = std::min(kDotPanel, whole - first);
    std::int64_t j = 0;
    for (; j + kAtOnce <= factors; j += kAtOnce) {
      prefetch(m + kRows * (stride + first) + j * kRows * count / factors, count * kAtOnce * kRows / factors);
      add_to_lanes<kLanes, kRows, kAtOnce>(m + first, q + j * stride + first, stride, count, lanes, j);
    }
    if (j < factors)
      add_to_lanes<kLanes, kRows, 1>(m + first, q + j * stride + first, stride, count, lanes, j);
  }
  for (std::int64_t row = 0; row < kRows; ++row) {
    for (std::int64_t j = 0; j < factors; ++j) {
      p[j * matrix.rows + row] =
          finish_dot(lanes[row][j], m + row * stride + whole, q + j * stride + whole, stride - whole);
    }
  }
}

template <int kLanes>
LOCKSTEP_INLINE void multiply_right(const float* m, Matrix matrix, const float* q, float* p, int rank) {
  for (std::int64_t j = 0; j < rank; j += kDotFactors) {
    const std::int64_t factors = std::min(kDotFactors, rank - j);
    const float* right = q + j * matrix.columns;
    float* out = p + j * matrix.rows;
    std::int64_t row = 0;
    for (; row + kDotRows <= matrix.rows; row += kDotRows)
      dot_rows<kLanes, kDotRows>(m + row * matrix.columns, right, factors, matrix, out + row);
    for (; row < matrix.rows; ++row)
      dot_rows<kLanes, 1>(m + row * matrix.columns, right, factors, matrix, out + row);
  }
}

/// One strip of c (+)= a b, kVectors vectors wide. Each sum runs along the depth in order.
template <int kLanes, int kVectors, bool kAdd>
LOCKSTEP_INLINE void multiply_rows(const Left& a, Strip<const float> b, Strip<float> c, std::int64_t rows,
                                   std::int64_t depth) {
  std::int64_t row = 0;
  for (; row + 4 <= rows; row += 4)
    multiply<kLanes, 4, kVectors, kAdd>(a.rows_from(row), b, {c.data + row * c.row, c.row}, depth);
  for (; row < rows; ++row)
    multiply<kLanes, 1, kVectors, kAdd>(a.rows_from(row), b, {c.data + row * c.row, c.row}, depth);
}

/// A block of rows of M, and the same rows of factor * P: element (row, j) is at p[j * kRowBlock + row].
struct RowBlock {
  float* m;
  std::int64_t rows, columns;
  const float* p;
};

/// Calls visit(block, column, lanes, vectors) for the strips of M, block by block, and prefetches the next
/// block. Columns after the last whole strip are strips of one value.
template <int kLanes, class Visit>
LOCKSTEP_INLINE void for_strips(float* m, Matrix matrix, const float* p, int rank, float factor,
                                const Visit& visit) {
  constexpr std::int64_t kWidth = kStripWidth<kLanes>;
  std::vector<float> left(static_cast<std::size_t>(kRowBlock * rank));
  for (std::int64_t first = 0; first < matrix.rows; first += kRowBlock, m += kRowBlock * matrix.columns) {
    const RowBlock block{m, std::min(kRowBlock, matrix.rows - first), matrix.columns, left.data()};
    for (std::int64_t j = 0; j < rank; ++j) {
      for (std::int64_t row = 0; row < block.rows; ++row)
        left.data()[j * kRowBlock + row] = factor * p[j * matrix.rows + first + row];
    }
    std::int64_t column = 0;
    for (; column + kWidth <= matrix.columns; column += kWidth) {
      prefetch(m + kRowBlock * (matrix.columns + column), kRowBlock * kWidth);
      visit(block, column, std::integral_constant<int, kLanes>{}, std::integral_constant<int, 2>{});
    }
    for (; column < matrix.columns; ++column)
      visit(block, column, std::integral_constant<int, 1>{}, std::integral_constant<int, 1>{});
  }
}

/// Calls visit(place in Q, place in strips, count) for the runs of Q. The strip from row i of Q on starts at
/// i * rank and is contiguous: whole columns of Q would conflict in the L1 cache.
template <int kLanes, class Visit>
LOCKSTEP_INLINE void for_runs_of_q(std::int64_t rows, int rank, const Visit& visit) {
  for (std::int64_t first = 0, width = 0; first < rows; first += width) {
    width = first + kStripWidth<kLanes> <= rows ? kStripWidth<kLanes> : 1;
    for (std::int64_t j = 0; j < rank; ++j) visit(j * rows + first, first * rank + j * width, width);
  }
}

template <int kLanes>
LOCKSTEP_INLINE void multiply_left(float* m, Matrix matrix, const float* p, FlatSpan q, int rank) {
  const FlatArray array = make_array(Device{}, Dtype::f32, rank * matrix.columns);
  float* strips = array.span.as<float>().data();
  for_strips<kLanes>(
      m, matrix, p, rank, 1,
      [=](const RowBlock& block, std::int64_t column, auto lanes, auto vectors) LOCKSTEP_INLINED {
        multiply_rows<lanes(), vectors(), true>({block.p, kRowBlock, 1}, {block.m + column, block.columns},
                                                {strips + column * rank, lanes() * vectors()}, rank,
                                                block.rows);
      });
  for_runs_of_q<kLanes>(matrix.columns, rank,
                        [=](std::int64_t in_q, std::int64_t in_strips, std::int64_t count) {
                          std::copy_n(strips + in_strips, count, q.as<float>().data() + in_q);
                        });
}

template <int kLanes, bool kAdd>
LOCKSTEP_INLINE void multiply_factors(const float* p, const float* q, int rank, float factor, float* m,
                                      Matrix matrix) {
  const FlatArray array = make_array(Device{}, Dtype::f32, rank * matrix.columns);
  float* strips = array.span.as<float>().data();
  for_runs_of_q<kLanes>(matrix.columns, rank,
                        [=](std::int64_t in_q, std::int64_t in_strips, std::int64_t count) {
                          std::copy_n(q + in_q, count, strips + in_strips);
                        });
  for_strips<kLanes>(
      m, matrix, p, rank, factor,
      [=](const RowBlock& block, std::int64_t column, auto lanes, auto vectors) LOCKSTEP_INLINED {
        multiply_rows<lanes(), vectors(), kAdd>({block.p, 1, kRowBlock},
                                                {strips + column * rank, lanes() * vectors()},
                                                {block.m + column, block.columns}, block.rows, rank);
      });
}

LOCKSTEP_HOT_LOOP void add_multiple(float factor, const float* x, float* y, std::int64_t count) {
  for (std::int64_t i = 0; i < count; ++i) y[i] += factor * x[i];
}

double dot_in_double(const float* x, const float* y, std::int64_t count) {
  double sum = 0;
  for (std::int64_t i = 0; i < count; ++i) sum += static_cast<double>(x[i]) * static_cast<double>(y[i]);
  return sum;
}

/// Removes from `column` its parts along the columns before it; twice, because once leaves rounding behind.
void project_out(float* p, std::int64_t rows, int column) {
  float* mine = p + column * rows;
  for (int pass = 0; pass < 2; ++pass) {
    for (int before = 0; before < column; ++before) {
      const float* other = p + before * rows;
      vectorised<add_multiple>(-static_cast<float>(dot_in_double(other, mine, rows)), other, mine, rows);
    }
  }
}

/// Below this part of its length a projected column is only rounding.
constexpr double kVanished = 1e-6;

}  // namespace

void cpu_times_right(FlatSpan values, Matrix matrix, FlatSpan q, FlatSpan p, int rank, Stream& stream) {
  stream.host([=] {
    const float* m = values.as<float>().data() + matrix.first;
    on_vectors(16, [=](auto lanes) LOCKSTEP_INLINED {
      multiply_right<lanes()>(m, matrix, q.as<float>().data(), p.as<float>().data(), rank);
    });
  });
}

void cpu_times_left(FlatSpan values, Matrix matrix, FlatSpan p, FlatSpan q, int rank, Stream& stream) {
  stream.host([=] {
    on_vectors(16, [=](auto lanes) LOCKSTEP_INLINED {
      multiply_left<lanes()>(values.as<float>().data() + matrix.first, matrix, p.as<float>().data(), q, rank);
    });
  });
}

void cpu_orthonormalise(FlatSpan span, std::int64_t rows, int rank, Stream& stream) {
  stream.host([=] {
    float* p = span.as<float>().data();
    for (int j = 0; j < rank; ++j) {
      float* column = p + j * rows;
      const double before = std::sqrt(dot_in_double(column, column, rows));
      project_out(p, rows, j);
      const double after = std::sqrt(dot_in_double(column, column, rows));
      const float factor = after > kVanished * before ? static_cast<float>(1.0 / after) : 0.0f;
      for (std::int64_t i = 0; i < rows; ++i) column[i] *= factor;
    }
  });
}

void cpu_add_product(FlatSpan p, FlatSpan q, int rank, float factor, bool keep, FlatSpan values,
                     Matrix matrix, Stream& stream) {
  stream.host([=] {
    float* m = values.as<float>().data() + matrix.first;
    const float* left = p.as<float>().data();
    const float* right = q.as<float>().data();
    on_vectors(16, [=](auto lanes) LOCKSTEP_INLINED {
      if (keep)
        multiply_factors<lanes(), true>(left, right, rank, factor, m, matrix);
      else
        multiply_factors<lanes(), false>(left, right, rank, factor, m, matrix);
    });
  });
}

void cpu_revive(FlatSpan q, FlatSpan spare, std::int64_t rows, int rank, Stream& stream) {
  stream.host([=] {
    for (int j = 0; j < rank; ++j) {
      float* column = q.as<float>().data() + j * rows;
      if (std::any_of(column, column + rows, [](float x) { return x != 0; })) continue;
      std::copy_n(spare.as<float>().data() + j * rows, rows, column);
    }
  });
}

const Kernels cpu_compress_kernels{.commit_or_restore = cpu_commit_or_restore,
                                   .accept = cpu_accept,
                                   .add_residual = cpu_add_residual,
                                   .scaled = cpu_scaled,
                                   .clear_if = cpu_clear_if,
                                   .select = cpu_select,
                                   .pick = cpu_pick,
                                   .clear_at = cpu_clear_at,
                                   .place = cpu_place,
                                   .draw = cpu_draw,
                                   .add_at = cpu_add_at,
                                   .to_bitmap = cpu_to_bitmap,
                                   .from_bitmap = cpu_from_bitmap,
                                   .largest_magnitudes = cpu_largest_magnitudes,
                                   .mean_magnitudes = cpu_mean_magnitudes,
                                   .scale_runs = cpu_scale_runs,
                                   .grid_steps = cpu_grid_steps,
                                   .to_grid = cpu_to_grid,
                                   .from_grid = cpu_from_grid,
                                   .times_right = cpu_times_right,
                                   .times_left = cpu_times_left,
                                   .orthonormalise = cpu_orthonormalise,
                                   .add_product = cpu_add_product,
                                   .revive = cpu_revive,
                                   .encode_normalised = cpu_encode_normalised,
                                   .decode_normalised = cpu_decode_normalised,
                                   .update_squares = nullptr};

}  // namespace lockstep::comm
