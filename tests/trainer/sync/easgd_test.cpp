// Replicas and the centre that they are tied to.
#include <gtest/gtest.h>

#include <cstring>
#include <vector>

#include "tests/trainer/sync/rule_bench.h"

namespace lockstep::trainer::easgd_test {
namespace {

constexpr int kTied = 4;

Overrides easgd(const char* beta) {
  return {"sync.name=easgd", "sync.period=2", std::string("sync.easgd.beta=") + beta};
}

/// First number of what the rule remembers.
float centre_of(const RuleBench& bench) {
  StateMap state;
  StateWriter writer(state);
  bench.rule().save(writer);
  float value = 0;
  std::memcpy(&value, state.entries.begin()->second.bytes.data(), sizeof value);
  return value;
}

struct Placed {
  std::vector<float> replicas = std::vector<float>(kTied);
  float centre = 0;
  [[nodiscard]] float total() const {
    float sum = centre;
    for (const float replica : replicas) sum += replica;
    return sum;
  }
};

/// Before and after the first meeting: replicas part in the first step and learn nothing in the second.
std::vector<Placed> around_meeting(const char* beta) {
  std::vector<Placed> placed(2);
  on_benches(
      kTied, easgd(beta), [](int) { return 1.0f; },
      [&](RuleBench& bench, int rank) {
        for (Placed& now : placed) {
          const bool first = &now == placed.data();
          bench.step(first ? 0.5f : 0, 0.5f, static_cast<float>(8 * rank));
          now.replicas[static_cast<std::size_t>(rank)] = bench.value();
          if (rank == 0) now.centre = centre_of(bench);
        }
      });
  return placed;
}

/// Powers of two make it exact.
TEST(Easgd, meeting_keeps_the_total_of_replicas_and_centre) {
  const std::vector<Placed> placed = around_meeting("0.5");
  EXPECT_EQ(placed[1].total(), placed[0].total());
  EXPECT_NE(placed[1].centre, placed[0].centre);
  for (std::size_t rank = 0; rank < kTied; ++rank) {
    const float before = placed[0].replicas[rank];
    EXPECT_EQ(placed[1].replicas[rank], before - 0.125f * (before - placed[0].centre)) << rank;
  }
}

TEST(Easgd, without_a_spring_leaves_replicas_alone) {
  const std::vector<Placed> placed = around_meeting("0");
  EXPECT_EQ(placed[1].replicas, placed[0].replicas);
  EXPECT_EQ(placed[1].centre, placed[0].centre);
}

}  // namespace
}  // namespace lockstep::trainer::easgd_test
