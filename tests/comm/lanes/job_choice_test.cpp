#include "comm/compress/auto/job_choice.h"

#include <gtest/gtest.h>

namespace lockstep::comm::job_choice_test {
namespace {

PlanWish wish(const std::string& exchange, std::int64_t round, int level,
              std::map<std::string, int> limits = {}) {
  return {.twins = "DDP",
          .exchange = exchange,
          .round = round,
          .is_first = true,
          .plan = {.level = level, .parts = 0, .limits = std::move(limits)}};
}

/// Returns each order as "EXCHANGE LEVEL at ROUND", with "follows" for a follower.
std::vector<std::string> decide(JobChoice& choice, const std::vector<PlanWish>& wishes) {
  std::vector<std::string> texts;
  for (const PlanOrder& order : choice.decide(wishes))
    texts.push_back(order.exchange + " " + std::to_string(order.plan.level) + " at " +
                    std::to_string(order.round) + (order.follows ? " follows" : ""));
  return texts;
}
using Texts = std::vector<std::string>;

TEST(JobChoice, TwinsGetTheCoarsestWishFromTheLatestRoundOfAnyMember) {
  JobChoice choice;
  EXPECT_EQ(decide(choice, {wish("a", 3, 0), wish("b", 4, 0)}), Texts{});
  PlanWish second_member = wish("a", 7, 3);
  second_member.is_first = false;
  EXPECT_EQ(decide(choice, {wish("a", 5, 0), second_member, wish("b", 6, 2)}),
            (Texts{"a 2 at 7 follows", "b 2 at 7"}));
}

TEST(JobChoice, OnlyTheLeaderReturnsToAFinerLevel) {
  JobChoice choice;
  EXPECT_EQ(decide(choice, {wish("a", 5, 0), wish("b", 5, 2)}).size(), 2U);
  EXPECT_EQ(decide(choice, {wish("a", 9, 0), wish("b", 9, 2)}), Texts{});
  EXPECT_EQ(decide(choice, {wish("a", 9, 2), wish("b", 9, 1)}), (Texts{"a 1 at 9 follows", "b 1 at 9"}));
  EXPECT_EQ(decide(choice, {wish("a", 20, 3), wish("b", 20, 1)}), (Texts{"a 3 at 20", "b 3 at 20 follows"}));
  EXPECT_EQ(decide(choice, {wish("b", 30, 0)}), Texts{"b 0 at 30"});
}

TEST(JobChoice, ATensorGetsTheFinestLimitOnAllTwins) {
  JobChoice choice;
  const std::vector wishes{wish("a", 5, 3, {{"w", 3}, {"v", 1}}), wish("b", 5, 3, {{"w", 2}, {"v", 3}})};
  const std::vector<PlanOrder> orders = choice.decide(wishes);
  ASSERT_EQ(orders.size(), 2U);
  for (const PlanOrder& order : orders)
    EXPECT_EQ(order.plan.limits, (std::map<std::string, int>{{"v", 1}, {"w", 2}}));
}

TEST(JobChoice, ATwinThatCannotCompressMakesAllExact) {
  JobChoice choice;
  std::vector wishes{wish("a", 5, 2), wish("b", 5, 2)};
  EXPECT_EQ(decide(choice, wishes).size(), 2U);
  wishes[1].is_off = true;
  EXPECT_EQ(decide(choice, wishes), (Texts{"a 0 at 5", "b 0 at 5 follows"}));
}

TEST(JobChoice, ALateTwinGetsItsOwnRoundAndAnotherKindItsOwnLevel) {
  JobChoice choice;
  PlanWish other = wish("c", 900, 0);
  other.twins = "FSDP2";
  EXPECT_EQ(decide(choice, {wish("a", 900, 2), wish("b", 1, 0), other}),
            (Texts{"a 2 at 900", "b 2 at 1 follows"}));
}

}  // namespace
}  // namespace lockstep::comm::job_choice_test
