// Samples that are held back: the asked number, every class in proportion, the same for the same seed.
#include <algorithm>
#include <cmath>
#include <map>

#include <gtest/gtest.h>

#include "data/split.h"

namespace lockstep::data::split_test {
namespace {

using Classes = std::vector<std::int32_t>;

/// `sizes[i]` samples of class 10 * i, mixed.
Classes mixed(const std::vector<int>& sizes) {
  Classes classes;
  for (int round = 0; classes.size() < 100'000; ++round) {
    const auto before = classes.size();
    for (std::size_t i = 0; i < sizes.size(); ++i)
      if (round < sizes[i]) classes.push_back(static_cast<std::int32_t>(10 * i));
    if (classes.size() == before) break;
  }
  return classes;
}

std::map<std::int32_t, int> held_by_class(const Classes& classes, double fraction, std::uint64_t seed = 1) {
  std::map<std::int32_t, int> held;
  const auto drawn = stratified_holdout(classes, fraction, seed);
  for (std::size_t i = 0; i < classes.size(); ++i) held[classes[i]] += drawn[i] ? 1 : 0;
  return held;
}

TEST(HeldBack, every_class_gives_its_share_rounded_down_or_up) {
  const std::vector<int> sizes{1000, 100, 37, 10, 3, 2, 1};
  const auto classes = mixed(sizes);
  for (const double fraction : {0.1, 0.25, 0.5}) {
    for (const std::uint64_t seed : {1U, 2U, 3U}) {
      const auto held = held_by_class(classes, fraction, seed);
      int all = 0;
      for (std::size_t i = 0; i < sizes.size(); ++i) {
        const int here = held.at(static_cast<std::int32_t>(10 * i));
        EXPECT_LT(std::abs(here - fraction * sizes[i]), 1) << sizes[i];
        EXPECT_LT(here, sizes[i]);
        all += here;
      }
      EXPECT_NEAR(all, std::llround(fraction * static_cast<double>(classes.size())), 1);
    }
  }
}

TEST(HeldBack, few_samples_a_class_are_spread_over_classes) {
  const auto held = held_by_class(mixed(std::vector<int>(20, 5)), 0.1);  // 10 of 100, half a sample a class
  int all = 0;
  for (const auto& [label, count] : held) {
    EXPECT_LE(count, 1);
    all += count;
  }
  EXPECT_EQ(all, 10);
  for (const auto& [label, count] : held_by_class(mixed(std::vector<int>(20, 5)), 0.2)) EXPECT_EQ(count, 1);
}

TEST(HeldBack, seed_alone_chooses_the_samples) {
  const auto classes = mixed({50, 50});
  EXPECT_EQ(stratified_holdout(classes, 0.3, 7), stratified_holdout(classes, 0.3, 7));
  EXPECT_NE(stratified_holdout(classes, 0.3, 7), stratified_holdout(classes, 0.3, 8));
}

TEST(HeldBack, nothing_is_drawn_from_nothing_or_from_single_samples) {
  EXPECT_TRUE(stratified_holdout({}, 0.5, 1).empty());
  EXPECT_EQ(std::ranges::count(stratified_holdout(Classes{1, 2, 3}, 0.9, 1), true), 0);
  EXPECT_EQ(std::ranges::count(stratified_holdout(mixed({40}), 0, 1), true), 0);
}

}  // namespace
}  // namespace lockstep::data::split_test
