// The limits on copying a replica at each exchange, and on repeating the steps since then.
#include "trainer/run/last_exchange.h"

#include <gtest/gtest.h>

namespace lockstep::trainer::last_exchange_test {
namespace {

class LastExchangeTest : public testing::Test {
 protected:
  /// Returns whether there is a copy after a period of `period_s`, if copying takes `copy_s`.
  bool exchange(double period_s, double copy_s) {
    last_.after_step(period_s);
    step_ += 10;
    last_.keep([&](const StateMap::Entries&) {
      now_s_ += copy_s;
      return Checkpoint{.step = step_, .fingerprint = "", .shared = {}, .mine = {}};
    });
    return last_.copy().has_value();
  }

  double now_s_ = 0;
  std::int64_t step_ = 0;
  LastExchange last_{10, 1'000'000, [this] { return now_s_; }};
};

TEST_F(LastExchangeTest, copies_only_if_that_takes_a_fiftieth_of_the_period) {
  EXPECT_FALSE(exchange(0.1, 0));  // a million parameters are expected to take 3 ms
  EXPECT_TRUE(exchange(1, 0.5));   // the first copy is slow
  EXPECT_TRUE(exchange(1, 0.1));
  EXPECT_FALSE(exchange(4, 0.1));
  EXPECT_TRUE(exchange(6, 0.1));
  last_.discard();
  EXPECT_FALSE(last_.copy());
}

TEST_F(LastExchangeTest, repeats_at_most_one_period_and_never_the_first) {
  EXPECT_FALSE(last_.is_worth_returning(0, 5));
  ASSERT_TRUE(exchange(1, 0));
  EXPECT_TRUE(last_.is_worth_returning(10, 20));
  EXPECT_FALSE(last_.is_worth_returning(10, 21));
}

TEST_F(LastExchangeTest, repeats_two_seconds_or_a_twentieth_of_the_run) {
  ASSERT_TRUE(exchange(20, 0));
  last_.after_step(1.9);
  EXPECT_TRUE(last_.is_worth_returning(10, 11));
  last_.after_step(10);
  EXPECT_FALSE(last_.is_worth_returning(10, 16));
  ASSERT_TRUE(exchange(200, 0));
  last_.after_step(12);
  EXPECT_TRUE(last_.is_worth_returning(20, 26));
  last_.after_step(1);
  EXPECT_FALSE(last_.is_worth_returning(20, 27));
}

TEST(LastExchangePeriod, of_zero_or_one_has_no_exchange_to_return_to) {
  for (const std::int64_t period : {0, 1}) {
    const LastExchange last(period, 1, [] { return 0.0; });
    EXPECT_FALSE(last.is_after(4) || last.is_worth_returning(4, 4));
  }
}

}  // namespace
}  // namespace lockstep::trainer::last_exchange_test
