// Both algorithms of the tiled convolution against the definition, for any window and in every blocking.
#include <gtest/gtest.h>

#include <bit>
#include <cmath>
#include <limits>
#include <random>

#include "models/ops/cpu/convolution/tiled_pass.h"
#include "tests/support/ops/twin.h"

namespace lockstep::models::cpu::tiled_convolution_test {
namespace {

using Floats = std::vector<float>;
constexpr float kUnwritten = std::numeric_limits<float>::quiet_NaN();

ConvolutionGeometry geometry(const Shape& source, std::int64_t out, const Sliding& w) {
  PerAxis extents = spatial_extents(source);
  for (std::size_t i = 0; i < extents.size(); ++i)
    extents[i] = (extents[i] + 2 * w.padding[i] - w.dilation[i] * (w.kernel[i] - 1) - 1) / w.stride[i] + 1;
  return {w, source, spatial_shape(source[0], out, extents), 1};
}
Sliding square(std::int64_t kernel, std::int64_t stride, std::int64_t padding) {
  return {{kernel, kernel}, {stride, stride}, {padding, padding}, {1, 1}};
}

/// Channels-last images and a weight in PyTorch's order; as results, the output and the two gradients.
struct Arrays {
  Floats source, destination, weight;
  bool operator==(const Arrays&) const = default;
};

Arrays random_arrays(const ConvolutionGeometry& g, std::mt19937& random) {
  const auto make = [&](std::int64_t count) {
    Floats values(static_cast<std::size_t>(count));
    for (float& value : values) value = static_cast<float>(random() % 2001) / 1000 - 1;
    return values;
  };
  return {make(g.source.count()), make(g.destination.count()),
          make(g.source[1] * g.destination[1] * product_of(g.kernel))};
}

/// The source pixel that a tap of a destination pixel reads, or -1.
std::int64_t source_pixel(const ConvolutionGeometry& g, std::int64_t pixel, std::int64_t tap) {
  std::int64_t index = 0, step = 1;
  for (std::size_t axis = g.kernel.size(); axis-- > 0;) {
    const std::int64_t from = g.source[static_cast<int>(axis) + 2],
                       to = g.destination[static_cast<int>(axis) + 2];
    const std::int64_t at =
        pixel % to * g.stride[axis] + tap % g.kernel[axis] * g.dilation[axis] - g.padding[axis];
    if (at < 0 || at >= from) return -1;
    index += at * step;
    step *= from;
    pixel /= to;
    tap /= g.kernel[axis];
  }
  return index + pixel * step;
}

Arrays by_definition(const ConvolutionGeometry& g, const Arrays& in) {
  Arrays out{Floats(in.source.size()), Floats(in.destination.size()), Floats(in.weight.size())};
  const std::int64_t inputs = g.source[1], outputs = g.destination[1], taps = product_of(g.kernel);
  for (std::int64_t pixel = 0; pixel < g.destination.count() / outputs; ++pixel)
    for (std::int64_t tap = 0; tap < taps; ++tap) {
      const std::int64_t from = source_pixel(g, pixel, tap) * inputs;
      for (std::int64_t o = 0; o < outputs && from >= 0; ++o) {
        const float *x = in.source.data() + from, *w = in.weight.data() + o * inputs * taps + tap;
        float *dx = out.source.data() + from, *dw = out.weight.data() + o * inputs * taps + tap;
        float& y = out.destination[static_cast<std::size_t>(pixel * outputs + o)];
        const float dy = in.destination[static_cast<std::size_t>(pixel * outputs + o)];
        for (std::int64_t i = 0; i < inputs; ++i) {
          y += x[i] * w[i * taps];
          dx[i] += dy * w[i * taps];
          dw[i * taps] += dy * x[i];
        }
      }
    }
  return out;
}

/// Results and scratch start as NaN, and the scratch has exactly the stated size.
Arrays by_tiles(const ConvolutionGeometry& g, const Arrays& in, TileAlgorithm algorithm, int threads) {
  const auto unwritten = [](auto count) { return Floats(static_cast<std::size_t>(count), kUnwritten); };
  Arrays out{unwritten(in.source.size()), unwritten(in.destination.size()), unwritten(in.weight.size())};
  const StorageOrderPtr order = panel_weight_order(g.destination[1], g.source[1], product_of(g.kernel));
  Floats weight = out.weight, gradient = out.weight;
  order->to_storage(in.weight, weight);
  const TiledPass forward(make_tiling(g, algorithm, Direction::forward), threads);
  forward.run(in.source.data(), weight.data(), {.image = out.destination.data()},
              unwritten(forward.scratch_floats()).data());
  const TiledPass backward(make_tiling(g, algorithm, Direction::input_gradient), threads);
  backward.run(in.destination.data(), weight.data(), {.image = out.source.data()},
               unwritten(backward.scratch_floats()).data());
  const TiledWeightGradient weights(make_tiling(g, algorithm, Direction::forward), threads);
  weights.run(in.source.data(), in.destination.data(), gradient.data(), false,
              unwritten(weights.scratch_floats()).data());
  order->to_canonical(gradient, out.weight);
  return out;
}

void expect_near(const Floats& actual, const Floats& expected, const char* what) {
  float size = 1;
  for (const float each : expected) size = std::max(size, std::abs(each));
  std::size_t wrong = 0;
  for (std::size_t i = 0; i < actual.size(); ++i)
    wrong += std::abs(actual[i] - expected[i]) <= 2e-5F * size ? 0 : 1;
  EXPECT_EQ(wrong, 0U) << what;
}

void check(const ConvolutionGeometry& g, std::mt19937& random) {
  SCOPED_TRACE(g.source.text() + " to " + g.destination.text() + ", kernel " + Shape(g.kernel).text() +
               ", stride " + Shape(g.stride).text());
  const Arrays in = random_arrays(g, random), expected = by_definition(g, in);
  for (const TileAlgorithm algorithm : {TileAlgorithm::direct, TileAlgorithm::winograd}) {
    SCOPED_TRACE(algorithm == TileAlgorithm::direct ? "direct" : "Winograd");
    const Arrays actual = by_tiles(g, in, algorithm, 1);
    expect_near(actual.destination, expected.destination, "output");
    expect_near(actual.source, expected.source, "input gradient");
    expect_near(actual.weight, expected.weight, "weight gradient");
    EXPECT_TRUE(by_tiles(g, in, algorithm, 3) == actual) << "the bits depend on the threads";
  }
}

TEST(TiledConvolution, any_window_gives_the_definition) {
  std::mt19937 random(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): repeatable cases
  const auto pick = [&](std::int64_t least, std::int64_t most) {
    return least + static_cast<std::int64_t>(random() % static_cast<unsigned>(most - least + 1));
  };
  for (int i = 0; i < 40; ++i) {
    const bool volume = i % 4 == 0;
    Sliding w;
    PerAxis extents;
    for (int axis = volume ? 0 : 1; axis < 3; ++axis) {
      w.kernel.push_back(pick(1, volume ? 3 : 7));
      w.stride.push_back(pick(1, 3));
      w.padding.push_back(pick(0, 3));
      w.dilation.push_back(pick(0, 3) == 0 ? 2 : 1);
      const std::int64_t span = w.dilation.back() * (w.kernel.back() - 1) + 1;
      extents.push_back(std::max<std::int64_t>(span - 2 * w.padding.back(), 1) + pick(0, volume ? 3 : 9));
    }
    check(geometry(spatial_shape(pick(1, 2), 8 * pick(1, 5), extents), 8 * pick(1, 5), w), random);
  }
}

TEST(TiledConvolution, every_blocking_gives_the_definition) {
  std::mt19937 random(2);  // NOLINT(cert-msc32-c,cert-msc51-cpp): repeatable cases
  check(geometry({3, 8, 61, 47}, 16, square(3, 1, 1)), random);     // partial weight gradients
  check(geometry({1, 48, 47, 47}, 32, square(1, 1, 0)), random);    // the same with prefetching
  check(geometry({101, 272, 1, 1}, 208, square(3, 1, 1)), random);  // shared blocks of a large weight
}

TEST(TiledConvolution, winograd_skips_the_points_that_are_zero) {
  const auto multiplications = [](std::int64_t kernel, std::int64_t stride, Direction direction) {
    const ConvolutionGeometry g = geometry({1, 8, 16, 16}, 8, square(kernel, stride, kernel / 2));
    int count = 0;
    for (const SubKernel& each : make_tiling(g, TileAlgorithm::winograd, direction).kernels)
      count += std::popcount(each.points);
    return count;
  };
  for (const Direction direction : {Direction::forward, Direction::input_gradient}) {
    EXPECT_EQ(multiplications(3, 1, direction), 36);
    EXPECT_EQ(multiplications(3, 2, direction), 81);
    EXPECT_EQ(multiplications(5, 2, direction), 121);
  }
}

/// Bias, activation, a gradient that is added, and pooling in slabs, against the reference backend.
TEST(TiledConvolution, layers_agree_with_the_reference) {
  const Graph graph = testing::make_graph(
      [](GraphBuilder& b) {
        int x = testing::image_behind_parameters(b, {32, 49, 45});
        const int average = b.apply(AveragePool{{3, 3}, {4, 4}, {1, 1}, false}, {x}, "average");
        x = b.apply(Add{}, {b.apply(MaxPool{{2, 2}, {4, 4}, {1, 1}}, {x}, "pool"), average}, "pools");
        int y = b.conv2d(x, "down",
                         {.out_channels = 40, .kernel = {5, 5}, .stride = {2, 2}, .padding = {2, 2}}, {});
        y = b.apply(LeakyRelu{0.1F}, {y}, "act");
        y = b.conv_transpose2d(y, "up", {.out_channels = 32, .kernel = {3, 2}, .padding = {1, 0}}, {});
        b.predict(b.apply(Add{}, {x, b.apply(LeakyRelu{0.2F}, {y}, "last")}, "sum"));
        b.loss(MeanSquaredError{});
      },
      1);
  testing::expect_agreement(graph, {.microbatches = 2, .threads = 2}, 1e-5);
}

}  // namespace
}  // namespace lockstep::models::cpu::tiled_convolution_test
