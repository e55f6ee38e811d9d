// What rotary positions and RMSNorm promise beyond their gradients: lengths stay, scores of queries and keys
// depend on their distance alone, and a row's mean square becomes 1.
#include <gtest/gtest.h>

#include <cmath>
#include <numeric>

#include "models/ops/rotary_turns.h"
#include "one_kernel.h"

namespace lockstep::models::testing::rotary_test {
namespace {

/// The output for a sequence of four tokens whose queries, keys and values are all the same.
std::vector<double> turned(const RotaryPositions& op, const std::vector<double>& token) {
  const auto width = static_cast<std::int64_t>(token.size());
  OneKernel kernel(
      [=](GraphBuilder& b) {
        b.predict(b.apply(op, {b.input({4, width}, Dtype::f32)}, "op"));
      },
      1);
  for (std::size_t i = 0; i < kernel.inputs[0].size(); ++i) kernel.inputs[0][i] = token[i % token.size()];
  kernel.forward();
  return kernel.output();
}
double product(const double* a, const double* b, int count) {
  return std::inner_product(a, a + count, b, 0.0);
}

TEST(RotaryPositions, pairs_turn_by_their_angles) {
  // One head of four channels: q = (1, 0, 0, 2), k = 0, v = (5, 6, 7, 8).
  const auto y = turned({.turning = 4, .base = 100}, {1, 0, 0, 2, 0, 0, 0, 0, 5, 6, 7, 8});
  for (std::size_t t = 0; t < 4; ++t) {
    const double* token = &y[12 * t];
    const auto angle = static_cast<double>(t);
    EXPECT_NEAR(token[0], std::cos(angle), 1e-12);
    EXPECT_NEAR(token[2], std::sin(angle), 1e-12);
    EXPECT_NEAR(token[1], -2 * std::sin(angle / 10), 1e-12);
    EXPECT_NEAR(token[3], 2 * std::cos(angle / 10), 1e-12);
    for (int i = 4; i < 8; ++i) EXPECT_EQ(token[i], 0);
    for (int i = 8; i < 12; ++i) EXPECT_EQ(token[i], i - 3) << "values stay";
  }
}

TEST(RotaryPositions, scores_depend_on_the_distance_alone) {
  const auto y = turned({.heads = 1, .turning = 4}, random_values(18, "token"));
  const auto score = [&](std::size_t query, std::size_t key) {
    return product(&y[18 * query], &y[18 * key + 6], 6);
  };
  EXPECT_NEAR(score(1, 0), score(3, 2), 1e-12);
  EXPECT_NEAR(score(2, 0), score(3, 1), 1e-12);
  EXPECT_GT(std::abs(score(1, 0) - score(3, 1)), 1e-3) << "another distance, another score";
}

TEST(RotaryPositions, normalised_heads_have_a_mean_square_of_one) {
  const auto y = turned({.heads = 2, .turning = 4, .normalised = true}, random_values(36, "token"));
  for (std::size_t token = 0; token < 4; ++token) {
    for (std::size_t head = 0; head < 4; ++head) {
      const double* x = &y[36 * token + 6 * head];
      EXPECT_NEAR(product(x, x, 6) / 6, 1, 1e-3);
    }
  }
}

TEST(RotaryPositions, table_has_the_same_angles) {
  const RotaryTable turns = rotary_turns({.turning = 4, .base = 100}, 3);
  ASSERT_EQ(turns.cosine.size(), 6U);
  EXPECT_FLOAT_EQ(turns.cosine[4], static_cast<float>(std::cos(2.0)));
  EXPECT_FLOAT_EQ(turns.sine[5], static_cast<float>(std::sin(0.2)));
  EXPECT_TRUE(rotary_turns({}, 3).cosine.empty()) << "nothing turns";
}

TEST(RmsNorm, divides_by_the_root_mean_square) {
  OneKernel kernel([](GraphBuilder& b) { b.predict(b.rms_norm(b.input({1, 2}, Dtype::f32), "op", {})); }, 1);
  kernel.inputs[0] = {3, 4};
  kernel.values = {1, 10};
  kernel.forward();
  const double root = std::sqrt(12.5 + 1e-5F);
  EXPECT_NEAR(kernel.output()[0], 3 / root, 1e-9);
  EXPECT_NEAR(kernel.output()[1], 40 / root, 1e-9);
}

}  // namespace
}  // namespace lockstep::models::testing::rotary_test
