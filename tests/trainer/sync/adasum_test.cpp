// The adaptive sum: its identities, and that ranks make the same of it.
#include <gtest/gtest.h>

#include <array>
#include <vector>

#include "tests/trainer/sync/rule_bench.h"
#include "trainer/sync/adasum.h"

namespace lockstep::trainer::adasum_test {
namespace {

using Pair = std::array<float, 2>;

Pair sum_of(const Pair& a, const Pair& b) {
  Pair sum{};
  add_adaptively(a, b, sum);
  return sum;
}

TEST(Adasum, of_two_ways_depends_on_how_far_they_agree) {
  EXPECT_EQ(sum_of({3, 0}, {0, 4}), (Pair{3, 4})) << "orthogonal: the sum";
  EXPECT_EQ(sum_of({3, 4}, {3, 4}), (Pair{3, 4})) << "equal: either";
  EXPECT_EQ(sum_of({4, 8}, {2, 4}), (Pair{3, 6})) << "parallel: the mean";
  EXPECT_EQ(sum_of({3, 4}, {-3, -4}), (Pair{0, 0})) << "opposite: nothing";
  EXPECT_EQ(sum_of({3, 4}, {0, 0}), (Pair{3, 4})) << "nothing to add";
  EXPECT_EQ(sum_of({1, 2.5f}, {0.3f, -7}), sum_of({0.3f, -7}, {1, 2.5f}));
}

/// All values of a replica go the same way, so ways of ranks are parallel: pairs take the mean.
TEST(Adasum, takes_the_mean_of_parallel_ways_at_any_number_of_ranks) {
  for (const auto& [ranks, expected] : {std::pair{2, 1.5f}, {3, 2.0f}, {4, 2.5f}}) {
    on_benches(
        ranks, {"sync.name=adasum"}, [](int) { return 0.0f; },
        [expected = expected](RuleBench& bench, int rank) {
          bench.step(0.5f, 0.5f, static_cast<float>(4 * (rank + 1)));
          EXPECT_FLOAT_EQ(bench.value(), expected) << rank;
        });
  }
}

}  // namespace
}  // namespace lockstep::trainer::adasum_test
