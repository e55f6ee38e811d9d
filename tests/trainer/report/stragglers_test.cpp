// Who comes last to the exchange, and what it costs the others.
#include "trainer/report/stragglers.h"
#include "core/system/host_name.h"

#include <gtest/gtest.h>

#include <mutex>
#include <string>
#include <vector>

#include "comm/diagnosis/report.h"
#include "comm/worlds.h"

namespace lockstep::trainer::stragglers_test {
namespace {

/// `waits` is indexed [rank][step].
StragglerStatistics statistics_of(const std::vector<std::vector<StepWait>>& waits) {
  StragglerStatistics found;
  comm::run_ranks_as_threads(static_cast<int>(waits.size()), [&](comm::World& world) {
    comm::Control control(comm::make_collectives(world.transport(60), comm::schedule_called("ring")));
    const auto own = straggler_statistics(waits[static_cast<std::size_t>(world.rank())], control);
    if (world.rank() == 0) found = own;
  });
  return found;
}

TEST(StragglerStatistics, the_rank_that_waits_least_is_the_last_and_costs_what_the_others_wait_longer) {
  // Steps of 100 ms. The exchange itself takes 1 ms; in the first step rank 2 keeps the others waiting.
  const StragglerStatistics found = statistics_of(
      {{{0.1f, 0.021f}, {0.1f, 0.001f}}, {{0.1f, 0.031f}, {0.1f, 0.001f}}, {{0.1f, 0.001f}, {0.1f, 0.001f}}});
  EXPECT_EQ(found.steps, 2);
  EXPECT_NEAR(found.seconds, 0.2, 1e-6);
  const std::vector<StragglerCost> worst = found.worst(9);
  ASSERT_EQ(worst.size(), 1U) << "nobody else cost anything";
  EXPECT_EQ(worst[0].rank, 2);
  EXPECT_EQ(worst[0].steps, 1);
  EXPECT_NEAR(worst[0].cost_s, 0.025, 1e-6);
}

TEST(StragglerStatistics, of_several_stretches_is_their_sum) {
  StragglerStatistics all;
  for (int stretch = 0; stretch < 3; ++stretch) all += statistics_of({{{1, 0.5f}}, {{1, 0}}});
  EXPECT_EQ(all.steps, 3);
  ASSERT_EQ(all.worst(1).size(), 1U);
  EXPECT_EQ(all.worst(1)[0].rank, 1);
  EXPECT_NEAR(all.worst(1)[0].cost_s, 1.5, 1e-6);
  EXPECT_EQ(straggler_text(all.worst(1)[0], "n2", all),
            "rank 1 on n2 was the straggler in 100 % of 3 steps: the other ranks waited 500.0 ms per step "
            "for it (50 % of the step time)");
}

/// What ranks say in turn, each of `stretches` of 10 steps; `late(step)` is the rank that keeps others
/// waiting.
std::vector<std::string> told(int stretches, const std::function<int(int)>& late) {
  std::vector<std::string> said;
  std::mutex mutex;
  comm::run_ranks_as_threads(3, [&](comm::World& world) {
    comm::Control control(comm::make_collectives(world.transport(60),
                                                 comm::schedules().create("recursive_doubling", Options())));
    StragglerDetector latecomers;
    latecomers.note({9, 9});  // the first step says nothing
    for (int stretch = 0; stretch < stretches; ++stretch) {
      for (int step = 0; step < 10; ++step)
        latecomers.note({0.1f, late(step) == world.rank() ? 0.001f : 0.02f});
      const std::string text = latecomers.compare(control);
      const std::lock_guard lock(mutex);
      if (world.rank() == 0) said.push_back(text);
    }
    EXPECT_EQ(latecomers.so_far().steps, 10 * stretches);
  });
  return said;
}

TEST(StragglerDetector, persistent_one_is_named_once_with_its_host) {
  const std::vector<std::string> said = told(2, [](int) { return 1; });
  EXPECT_EQ(said[0], "rank 1 on " + this_host() +
                         " was the straggler in 100 % of 10 steps: the other ranks waited 19.0 ms per step "
                         "for it (19 % of the step time)");
  EXPECT_EQ(said[1], "");
}

TEST(StragglerDetector, ranks_that_take_turns_are_not_named) {
  EXPECT_EQ(told(1, [](int step) { return step % 3; }), std::vector<std::string>{""});
}

}  // namespace
}  // namespace lockstep::trainer::stragglers_test
