#include "trainer/device/cuda/newton_schulz.h"

#include <algorithm>
#include <cstddef>
#include <utility>

#include "core/round_up.h"
#include "trainer/device/optimizer_rules.h"

namespace lockstep::trainer::cuda {

namespace {

using models::cuda::Product;
using models::cuda::ProductSpec;

constexpr std::size_t kMostLanes = 4;  // each with a product's workspace

/// Elements of the square matrix on the shorter side.
std::int64_t gram_size(const MatrixBatch& m) {
  const std::int64_t side = std::min(m.rows, m.columns);
  return side * padded_row(side);
}

}  // namespace

std::int64_t padded_row(std::int64_t columns) { return round_up(columns, std::int64_t{8}); }

NewtonSchulz::NewtonSchulz(const std::vector<MatrixBatch>& shapes, Dtype dtype, Device device)
    : dtype_(dtype), device_(device) {
  for (const MatrixBatch& matrices : shapes) shapes_.push_back(planned(matrices));
  make_lanes();
}

/// The square matrix stands on the shorter side: x x' to the left of x, or x' x to its right.
NewtonSchulz::Shape NewtonSchulz::planned(const MatrixBatch& matrices) const {
  const std::int64_t rows = matrices.rows, columns = matrices.columns;
  const std::int64_t side = std::min(rows, columns), deep = std::max(rows, columns);
  const bool wide = rows <= columns;
  const std::int64_t row = padded_row(columns), step = rows * row;
  const std::int64_t square_row = padded_row(side), square_step = gram_size(matrices);
  const models::cuda::ProductPolicy policy{.device = device_};
  const auto spec = [&](std::int64_t m, std::int64_t n, std::int64_t k) {
    return ProductSpec{.m = m, .n = n, .k = k, .input = dtype_, .output = dtype_, .batch = matrices.count};
  };
  ProductSpec gram = spec(side, side, deep);
  (wide ? gram.transpose_b : gram.transpose_a) = true;
  gram.row_a = gram.row_b = row;
  gram.step_a = gram.step_b = step;
  ProductSpec square = spec(side, side, side);
  square.row_a = square.row_b = square_row;
  square.step_a = square.step_b = square_step;
  gram.row_c = square.row_c = square_row;
  gram.step_c = square.step_c = square_step;
  ProductSpec apply = spec(rows, columns, side);
  apply.row_a = wide ? square_row : row;
  apply.row_b = wide ? row : square_row;
  apply.step_a = wide ? square_step : step;
  apply.step_b = wide ? step : square_step;
  apply.row_c = row;
  apply.step_c = step;
  return {matrices, Product(gram, policy), Product(square, policy), Product(apply, policy)};
}

void NewtonSchulz::make_lanes() {
  lanes_.resize(std::min(shapes_.size(), kMostLanes));
  for (std::size_t lane = 0; lane < lanes_.size(); ++lane) {
    std::int64_t largest = 0;
    for (std::size_t s = lane; s < shapes_.size(); s += lanes_.size())
      largest = std::max(largest, gram_size(shapes_[s].matrices) * shapes_[s].matrices.count);
    const std::size_t bytes = static_cast<std::size_t>(largest) * size_of(dtype_);
    lanes_[lane] = {.gram = allocate(device_, bytes),
                    .square = allocate(device_, bytes),
                    .workspace = allocate(device_, models::cuda::kProductWorkspace),
                    .stream = lane == 0 ? nullptr : make_stream(device_, {.name = "muon"})};
  }
}

/// x = a (x + b/a (x x') x + c/a (x x')^2 x): the factors a are left out, so that products alone do it all,
/// and the matrix grows by them in mind only.
void NewtonSchulz::iterate(const Shape& shape, const Lane& lane, const Memory& x, const Memory& next,
                           int iterations, Stream& stream) const {
  const auto at = [&](const Memory& memory) -> void* {
    return static_cast<std::byte*>(memory.data()) +
           static_cast<std::size_t>(shape.matrices.place) * size_of(dtype_);
  };
  void *from = at(x), *to = at(next);
  const auto run = [&](const Product& product, const Product::Operands& operands) {
    product.run(operands, lane.workspace.data(), stream);
  };
  const bool wide = shape.matrices.rows <= shape.matrices.columns;
  float grown = 1;
  for (int i = 0; i < iterations; ++i) {
    run(shape.gram, {.a = from, .b = from, .c = lane.gram.data(), .scale = kSchulzB * grown * grown});
    run(shape.square, {.a = lane.gram.data(),
                       .b = lane.gram.data(),
                       .c = lane.square.data(),
                       .added = lane.gram.data(),
                       .scale = kSchulzC / (kSchulzB * kSchulzB)});
    run(shape.apply, {.a = wide ? lane.square.data() : from,
                      .b = wide ? from : lane.square.data(),
                      .c = to,
                      .added = from,
                      .scale = 1 / kSchulzA});
    std::swap(from, to);
    grown *= kSchulzA;
  }
}

void NewtonSchulz::run(Memory& x, Memory& next, int iterations, Stream& stream) {
  const Event loaded = stream.record();
  for (std::size_t i = 0; i < lanes_.size(); ++i) {
    const Lane& lane = lanes_[i];
    Stream& on = lane.stream != nullptr ? *lane.stream : stream;
    if (lane.stream != nullptr) on.wait(loaded);
    for (std::size_t s = i; s < shapes_.size(); s += lanes_.size())
      iterate(shapes_[s], lane, x, next, iterations, on);
  }
  for (const Lane& lane : lanes_)
    if (lane.stream != nullptr) stream.wait(lane.stream->record());
  if (iterations % 2 != 0) std::swap(x, next);
}

}  // namespace lockstep::trainer::cuda
