// What exchanges of parameters cost, and which period that suggests: on given numbers.
#include "trainer/report/exchange_cost.h"
#include "tests/support/thread_world.h"

#include <gtest/gtest.h>

#include <mutex>
#include <string>
#include <vector>

namespace lockstep::trainer::exchange_cost_test {
namespace {

TEST(ExchangeCost, suggested_period_is_the_shortest_with_a_tenth_of_the_time_for_exchanges) {
  EXPECT_EQ(suggested_period({.step_s = 0.01, .exchange_s = 0.1}), 90);  // 0.1 of 90 * 0.01 + 0.1
  EXPECT_EQ(suggested_period({.step_s = 0.01, .exchange_s = 0.101}), 91);
  EXPECT_EQ(suggested_period({.step_s = 0.09, .exchange_s = 0.01}), 1);
  EXPECT_EQ(suggested_period({.step_s = 0.08, .exchange_s = 0.01}), 2);
  EXPECT_EQ(suggested_period({.step_s = 0.01, .exchange_s = 0}), 1);
  EXPECT_EQ(suggested_period({}), 1);
}

TEST(ExchangeCost, text_says_what_a_period_costs_and_saves) {
  EXPECT_EQ(exchange_text({.step_s = 0.01, .exchange_s = 0.08}, 8),
            "a synchronisation takes 80.0 ms and a step 10.0 ms: with sync.period=8 synchronisation takes 50 "
            "% of the time, and training is 4.5 times as fast as when synchronising in every step; "
            "suggested: sync.period=72, the shortest period with at most 10 % overhead");
}

using Step = ExchangeMeter::Step;

/// What two ranks tell, by step. Rank 1 computes 2 ms longer; rank 0 waits for it as much longer. In every
/// step both wait for their groups, in every third one longer by `jitter_s`.
std::vector<std::string> told(int period, int exchanges_every, int steps, double group_wait_s = 0,
                              double jitter_s = 0) {
  std::vector<std::string> said;
  std::mutex mutex;
  comm::run_ranks_as_threads(2, [&](comm::World& world) {
    comm::Control control(comm::make_collectives(world.transport(60),
                                                 comm::schedules().create("recursive_doubling", Options())));
    ExchangeMeter meter(period);
    for (int step = 1; step <= steps; ++step) {
      const bool exchanged = step % exchanges_every == 0;
      const double computed = world.rank() == 0 ? 0.008 : 0.01;
      const double exchange = (step == exchanges_every ? 5 : 0.04) + (world.rank() == 0 ? 0.002 : 0);
      const double waited = group_wait_s + (step % 3 == 0 ? jitter_s : 0) + (exchanged ? exchange : 0);
      const std::string text = meter.note({exchanged, computed + waited, waited}, control);
      const std::lock_guard lock(mutex);
      if (world.rank() == 0) said.push_back(text);
    }
  });
  return said;
}

TEST(ExchangeMeter, tells_once_and_leaves_out_the_first_exchange_and_waits_for_slow_ranks) {
  const std::vector<std::string> said = told(4, 4, 40);
  for (std::size_t step = 0; step < said.size(); ++step)
    EXPECT_EQ(said[step], step == 15 ? exchange_text({0.01, 0.04}, 4) : "") << step;
}

TEST(ExchangeMeter, waits_of_every_step_belong_to_steps) {
  EXPECT_EQ(told(4, 4, 16, 0.03).back(), exchange_text({0.04, 0.04}, 4));
  EXPECT_EQ(told(1, 1, 13).back(), exchange_text({0.01, 0.04}, 1));
}

TEST(ExchangeMeter, shortest_exchange_is_compared_with_the_shortest_wait_of_other_steps) {
  EXPECT_EQ(told(4, 4, 16, 0.03, 0.12).back(), exchange_text({0.01 + 0.03 + 0.12 / 3, 0.04}, 4));
}

TEST(ExchangeMeter, is_silent_where_ranks_wait_for_no_exchange) {
  EXPECT_EQ(told(0, 4, 40), std::vector<std::string>(40));
}

}  // namespace
}  // namespace lockstep::trainer::exchange_cost_test
