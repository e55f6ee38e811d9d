#include "trainer/device/cpu/orthogonal.h"

#include <algorithm>
#include <cmath>
#include <cstddef>

#include "core/round_up.h"
#include "core/tiled_gemm.h"
#include "trainer/device/optimizer_rules.h"

namespace lockstep::trainer {

namespace {

constexpr std::int64_t kTile = 16;  // columns of the widest vector

/// to = a b; `strips` is room for b in the order that products want. `symmetric`: only the upper half.
void product(const Left& a, const std::vector<float>& b, std::vector<float>& strips, std::vector<float>& to,
             const Extents& size, bool symmetric) {
  on_vectors(kTile, [&](auto lanes) LOCKSTEP_INLINED {
    constexpr int kLanes = decltype(lanes)::value;
    for (std::int64_t i = 0; i < size.depth; ++i)
      for (std::int64_t j = 0; j < size.columns; j += kLanes)
        at<kLanes>(strips.data() + place_in_strips<kLanes>(i, j, size.columns, size.depth)).value =
            at<kLanes>(b.data() + i * size.columns + j).value;
    Extents part = size;
    for (std::int64_t j = 0; j < size.columns; j += kStripWidth<kLanes>) {
      if (symmetric) part.rows = std::min(size.rows, j + kStripWidth<kLanes>);
      multiply_at<kLanes, false>(j, a, strips.data(), size.depth, to.data(), part);
    }
  });
}

/// Copies the upper half to the lower one.
void mirror(std::vector<float>& matrix, std::int64_t width) {
  for (std::int64_t i = 1; i < width; ++i)
    for (std::int64_t j = 0; j < i; ++j)
      matrix[static_cast<std::size_t>(i * width + j)] = matrix[static_cast<std::size_t>(j * width + i)];
}

}  // namespace

void Orthogonal::apply(std::span<float> matrix, std::int64_t rows, std::int64_t columns, int iterations) {
  double squares = 0;
  for (const float each : matrix) squares += static_cast<double>(each) * static_cast<double>(each);
  if (!(squares > 0)) return;
  const auto factor = static_cast<float>(1.0 / std::sqrt(squares));
  for (float& each : matrix) each *= factor;
  load(matrix, rows, columns);
  for (int i = 0; i < iterations; ++i) iterate();
  store(matrix, rows, columns);
}

void Orthogonal::load(std::span<const float> matrix, std::int64_t rows, std::int64_t columns) {
  down_ = std::max(rows, columns);
  across_ = round_up(std::min(rows, columns), kTile);
  x_.assign(static_cast<std::size_t>(down_ * across_), 0.0f);
  next_.resize(x_.size());
  gram_.resize(static_cast<std::size_t>(across_ * across_));
  square_.resize(gram_.size());
  strips_.resize(std::max(x_.size(), gram_.size()));
  const std::int64_t row = rows >= columns ? across_ : 1, column = rows >= columns ? 1 : across_;
  for (std::int64_t i = 0; i < rows; ++i)
    for (std::int64_t j = 0; j < columns; ++j)
      x_[static_cast<std::size_t>(i * row + j * column)] = matrix[static_cast<std::size_t>(i * columns + j)];
}

void Orthogonal::store(std::span<float> matrix, std::int64_t rows, std::int64_t columns) const {
  const std::int64_t row = rows >= columns ? across_ : 1, column = rows >= columns ? 1 : across_;
  for (std::int64_t i = 0; i < rows; ++i)
    for (std::int64_t j = 0; j < columns; ++j)
      matrix[static_cast<std::size_t>(i * columns + j)] = x_[static_cast<std::size_t>(i * row + j * column)];
}

void Orthogonal::iterate() {
  const Extents square{across_, across_, across_};
  product({x_.data(), 1, across_}, x_, strips_, gram_, {across_, down_, across_}, true);
  mirror(gram_, across_);
  product({gram_.data(), across_, 1}, gram_, strips_, square_, square, true);
  mirror(square_, across_);
  for (std::size_t i = 0; i < gram_.size(); ++i) gram_[i] = kSchulzB * gram_[i] + kSchulzC * square_[i];
  for (std::int64_t i = 0; i < across_; ++i) gram_[static_cast<std::size_t>(i * across_ + i)] += kSchulzA;
  product({x_.data(), across_, 1}, gram_, strips_, next_, {down_, across_, across_}, false);
  x_.swap(next_);
}

}  // namespace lockstep::trainer
