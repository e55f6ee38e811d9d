#include "models/graph/whitening.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <vector>

namespace lockstep::models {
namespace {

/// What the published recipe looks at.
constexpr std::int64_t kMostSamples = 5000;
/// Larger patches and images need fewer samples: so many products take about a second.
constexpr std::int64_t kMostProducts = 1'000'000'000;

using Numbers = std::vector<double>;

/// A symmetric matrix, row by row.
struct Matrix {
  explicit Matrix(std::size_t side) : size(side), values(side * side) {}
  double& at(std::size_t row, std::size_t col) { return values[row * size + col]; }
  std::size_t size;
  Numbers values;
};

/// Patches of `shape` ([out, channels, height, width] of a weight) in images of `input` ([N, channels, ...]).
struct Patches {
  Patches(const Shape& input, const Shape& shape)
      : channels(shape[1]), height(input[2]), width(input[3]), rows(shape[2]), cols(shape[3]) {}
  [[nodiscard]] std::int64_t length() const { return channels * rows * cols; }
  [[nodiscard]] std::int64_t an_image() const { return (height - rows + 1) * (width - cols + 1); }

  /// Copies patch number `place` of an image.
  void read(const float* image, std::int64_t place, Numbers& patch) const {
    const std::int64_t top = place / (width - cols + 1), left = place % (width - cols + 1);
    auto next = patch.begin();
    for (std::int64_t i = 0; i < channels * rows; ++i) {
      const float* row = image + (i / rows * height + top + i % rows) * width + left;
      next = std::copy_n(row, cols, next);
    }
  }
  std::int64_t channels, height, width, rows, cols;
};

Matrix covariance(const Patches& patches, std::span<const float> samples) {
  const auto size = static_cast<std::size_t>(patches.length());
  const auto image = static_cast<std::size_t>(patches.channels * patches.height * patches.width);
  Matrix products(size);
  Numbers mean(size), patch(size);
  for (std::size_t from = 0; from + image <= samples.size(); from += image) {
    for (std::int64_t place = 0; place < patches.an_image(); ++place) {
      patches.read(samples.data() + from, place, patch);
      for (std::size_t row = 0; row < size; ++row) {
        mean[row] += patch[row];
        for (std::size_t col = 0; col <= row; ++col) products.at(row, col) += patch[row] * patch[col];
      }
    }
  }
  const std::size_t images = samples.size() / image;
  const double count = static_cast<double>(images) * static_cast<double>(patches.an_image());
  for (double& each : mean) each /= count;
  for (std::size_t row = 0; row < size; ++row) {
    for (std::size_t col = 0; col <= row; ++col)
      products.at(col, row) = products.at(row, col) = products.at(row, col) / count - mean[row] * mean[col];
  }
  return products;
}

/// Turns rows and columns `p` and `q` so that their common element becomes 0; the rows of `vectors` turn
/// along.
void rotate(Matrix& matrix, Matrix& vectors, std::size_t p, std::size_t q) {
  const double common = matrix.at(p, q);
  if (common == 0) return;
  const double ratio = (matrix.at(q, q) - matrix.at(p, p)) / (2 * common);
  const double tangent = std::copysign(1 / (std::abs(ratio) + std::sqrt(ratio * ratio + 1)), ratio);
  const double cosine = 1 / std::sqrt(tangent * tangent + 1), sine = tangent * cosine;
  const auto turn = [&](double& a, double& b) {
    const double before = a;
    a = cosine * before - sine * b;
    b = sine * before + cosine * b;
  };
  for (std::size_t i = 0; i < matrix.size; ++i) turn(matrix.at(i, p), matrix.at(i, q));
  for (std::size_t i = 0; i < matrix.size; ++i) turn(matrix.at(p, i), matrix.at(q, i));
  for (std::size_t i = 0; i < matrix.size; ++i) turn(vectors.at(p, i), vectors.at(q, i));
}

/// Jacobi's method: `matrix` becomes diagonal, its eigenvalues; the rows returned are their vectors.
Matrix eigenvectors(Matrix& matrix) {
  constexpr int kSweeps = 30;  // it converges quadratically: six to ten do
  Matrix vectors(matrix.size);
  for (std::size_t i = 0; i < matrix.size; ++i) vectors.at(i, i) = 1;
  for (int sweep = 0; sweep < kSweeps; ++sweep) {
    for (std::size_t p = 0; p < matrix.size; ++p)
      for (std::size_t q = p + 1; q < matrix.size; ++q) rotate(matrix, vectors, p, q);
  }
  return vectors;
}

/// The vectors of the largest eigenvalues, each divided by the deviation along it, then their negatives: an
/// activation behind them loses neither side.
std::vector<float> whitening(const Patches& patches, std::span<const float> samples, std::int64_t outputs,
                             double epsilon) {
  Matrix values = covariance(patches, samples);
  Matrix vectors = eigenvectors(values);
  std::vector<std::size_t> order(values.size);
  std::iota(order.begin(), order.end(), std::size_t{0});
  std::ranges::stable_sort(order,
                           [&](std::size_t a, std::size_t b) { return values.at(a, a) > values.at(b, b); });
  std::vector<float> weights;
  for (const double sign : {1.0, -1.0}) {
    for (std::size_t i = 0; i < static_cast<std::size_t>(outputs / 2); ++i) {
      const double scale = sign / std::sqrt(std::max(0.0, values.at(order[i], order[i])) + epsilon);
      for (std::size_t col = 0; col < values.size; ++col)
        weights.push_back(static_cast<float>(scale * vectors.at(order[i], col)));
    }
  }
  return weights;
}

const Shape& input_of(const Graph& graph) {
  return graph.values()[static_cast<std::size_t>(graph.input())].shape;
}

}  // namespace

std::int64_t samples_to_whiten(const Graph& graph) {
  std::int64_t samples = 0;
  for (const ParameterSpec& spec : graph.parameters()) {
    if (spec.init.kind != Init::Kind::whitening) continue;
    const Patches patches(input_of(graph), spec.shape);
    const std::int64_t products = patches.an_image() * patches.length() * (patches.length() + 1) / 2;
    samples = std::max(samples, std::clamp<std::int64_t>(kMostProducts / products, 1, kMostSamples));
  }
  return samples;
}

void whiten_inputs(const Graph& graph, std::span<const float> samples, ParameterStore& store) {
  for (const ParameterSpec& spec : graph.parameters()) {
    if (spec.init.kind != Init::Kind::whitening) continue;
    store.write(spec.name, whitening(Patches(input_of(graph), spec.shape), samples, spec.shape[0],
                                     static_cast<double>(spec.init.value)));
  }
}

}  // namespace lockstep::models
