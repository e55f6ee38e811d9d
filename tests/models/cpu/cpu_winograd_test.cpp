// Convolutions by Winograd's method beside the reference, at every size that leaves parts of tiles empty.
#include <gtest/gtest.h>

#include "core/cpu_dispatch.h"
#include "tests/support/ops/twin.h"

namespace lockstep::models::testing::cpu_winograd_test {
namespace {

struct Size {
  std::int64_t in, out, height, width, padding;
};
std::string name_of(const ::testing::TestParamInfo<Size>& info) {
  const Size& s = info.param;
  return std::to_string(s.in) + "_to_" + std::to_string(s.out) + "_channels_" + std::to_string(s.height) +
         "_x_" + std::to_string(s.width) + "_padded_" + std::to_string(s.padding);
}

/// Behind another layer, so that the image gets a gradient.
Graph convolution(const Size& s, bool relu) {
  return make_graph(
      [&](GraphBuilder& b) {
        int x = image_behind_parameters(b, {s.in, s.height, s.width});
        x = b.conv2d(x, "conv", {.out_channels = s.out, .padding = {s.padding, s.padding}, .bias = true}, {});
        b.predict(relu ? b.apply(Relu{}, {x}, "relu") : x);
        b.loss(MeanSquaredError{});
      },
      3);
}

class Winograd : public ::testing::TestWithParam<Size> {};

TEST_P(Winograd, agrees_with_the_reference) {
  for (const bool relu : {false, true}) {
    const Graph graph = convolution(GetParam(), relu);
    expect_agreement(graph, {}, 1e-5);
    expect_agreement(graph, {.microbatches = 3, .fuse = false}, 1e-5);
  }
}

TEST_P(Winograd, gives_the_same_bits_on_any_number_of_threads) {
  const Graph graph = convolution(GetParam(), true);
  const RunResult one = run_backend(graph, {});
  for (const int threads : {2, 3, 5}) {
    const RunResult several = run_backend(graph, {.threads = threads});
    EXPECT_EQ(one.losses, several.losses);
    for (const std::string slot : {"conv.weight", "conv.bias"})
      EXPECT_TRUE(one.gradients.at(slot) == several.gradients.at(slot)) << slot;
  }
}

INSTANTIATE_TEST_SUITE_P(Sizes, Winograd,
                         ::testing::Values(Size{8, 8, 4, 4, 1}, Size{16, 16, 8, 8, 1}, Size{16, 32, 7, 9, 1},
                                           Size{24, 40, 11, 5, 1}, Size{32, 16, 10, 10, 0},
                                           Size{8, 24, 6, 13, 2}, Size{64, 80, 3, 3, 1}),
                         name_of);

/// The switch does something, and what it does is small.
TEST(WinogradSwitch, chooses_between_two_ways_to_the_same_numbers) {
  if (!has_wide_vectors()) GTEST_SKIP() << "this processor's vectors are too narrow";
  const Graph graph = convolution({16, 16, 12, 12, 1}, false);
  const auto direct = make_backend("cpu", {.winograd = false, .sum = {}});
  const RunResult by_products = run_on(*direct, graph, {}), fewer = run_backend(graph, {});
  EXPECT_NE(by_products.losses, fewer.losses);
  expect_close(fewer, by_products, 1e-5);
}

}  // namespace
}  // namespace lockstep::models::testing::cpu_winograd_test
