// Large sums of an evaluation, such as the confusion matrix, are all-reduced and keep the bits of a sum in
// rank order.
#include <gtest/gtest.h>

#include <cmath>
#include <utility>
#include <vector>

#include "comm/collectives.h"
#include "tests/support/thread_world.h"

namespace lockstep::trainer::large_sum_test {
namespace {

/// Mostly counts. Some fractions and huge integers, whose sum depends on the order, on some of the ranks.
double large_sum_term(int rank, std::size_t i) {
  if (i % 97 == 0 && rank > 0) return std::sqrt(static_cast<double>(i) + rank);
  if (i % 101 == 0) return rank == 0 ? 0x1p53 : 1;
  return static_cast<double>(i % 7) * rank;
}

TEST(LargeSum, has_the_bits_of_rank_order_without_gathering_every_copy) {
  constexpr std::size_t kCount = 70'001;
  for (const int ranks : {1, 2, 3, 4, 7, 8}) {
    std::vector<double> expected(kCount);
    for (int rank = 0; rank < ranks; ++rank)
      for (std::size_t i = 0; i < kCount; ++i) expected[i] += large_sum_term(rank, i);
    comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
      auto collectives =
          comm::make_collectives(world.transport(60), comm::schedules().create("recursive_doubling", {}));
      const comm::Collectives& observed = *collectives;
      comm::Control control(std::move(collectives));
      std::vector<double> values(kCount);
      for (std::size_t i = 0; i < kCount; ++i) values[i] = large_sum_term(world.rank(), i);
      control.sum(values);
      EXPECT_EQ(values, expected) << ranks;
      EXPECT_LT(observed.traffic().bytes, static_cast<std::int64_t>(4 * kCount * sizeof(double)))
          << "an all-gather on 8 ranks sends 7 copies";
    });
  }
}

}  // namespace
}  // namespace lockstep::trainer::large_sum_test
