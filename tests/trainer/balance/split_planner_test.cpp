// The pure parts of load balancing: the best split, hysteresis, and the choice of the microbatch size.
#include "trainer/step/split_planner.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <random>

#include "trainer/builtin/config_schema.h"
#include "trainer/setup/balancing.h"

namespace lockstep::trainer::split_planner_test {
namespace {

using Costs = std::vector<std::int64_t>;
using Verdict = SplitPlanner::Verdict;
const Costs kEqual{100, 100, 100, 100}, kSlowFirst{200, 100, 100, 100}, kSlowLast{100, 100, 100, 200};

TEST(SplitPlanner, best_split_matches_an_exhaustive_search) {
  std::mt19937 random(1);
  for (int trial = 0; trial < 300; ++trial) {
    const std::int64_t total = 3 + trial % 20;
    Costs costs(3);
    Split split = even_split(total, 3);
    for (int round = 0; round < 2; ++round) {  // the second starts from an uneven split
      for (std::int64_t& cost : costs) cost = 1 + static_cast<std::int64_t>(random() % 12);
      split = best_split(split, costs);
      ASSERT_TRUE(is_valid_split(split, total, 3));
      for (std::int64_t a = 1; a < total; ++a)
        for (std::int64_t b = 1; a + b < total; ++b)
          ASSERT_LE(makespan_ns(split, costs), makespan_ns({a, b, total - a - b}, costs));
    }
  }
}

TEST(SplitPlanner, shares_stay_within_their_limits) {
  EXPECT_EQ(best_split({5}, Costs{1}), Split{5});
  EXPECT_EQ(best_split({4, 4}, Costs{1, 1000}), (Split{7, 1}));
  Costs costs(1000, 1000);
  costs[7] = 1;
  const Split many = best_split(even_split(2000, 1000), costs);
  EXPECT_TRUE(is_valid_split(many, 2000, 1000));
  EXPECT_EQ(split_text(many), "1 (rank 994) to 8 (rank 7)");
  for (const Split& bad : {Split{}, Split{8, 0}, Split{4, 3}, Split{3, 3, 2}})
    EXPECT_FALSE(is_valid_split(bad, 8, 2));
}

TEST(SplitPlanner, follows_a_straggler_after_two_measurements_and_returns_after_one) {
  SplitPlanner planner(even_split(28, 4));
  for (const auto& [costs, split] : {std::pair{kSlowLast, "8, 8, 8, 4"}, {kSlowFirst, "4, 8, 8, 8"}}) {
    EXPECT_EQ(planner.update(costs), Verdict::undecided);
    EXPECT_EQ(planner.update(costs), Verdict::change);
    EXPECT_EQ(planner.update(costs), Verdict::keep);
    EXPECT_EQ(split_text(planner.split()), split);
  }
  EXPECT_EQ(planner.update(kEqual), Verdict::change);
  EXPECT_EQ(planner.split(), even_split(28, 4));
}

TEST(SplitPlanner, ignores_noise_outliers_and_missing_measurements) {
  SplitPlanner planner(even_split(400, 4));
  const Costs noisy{100, 103, 98, 99}, missing{0, 100, 100, 200};
  for (const Costs& costs :
       {noisy, noisy, kSlowLast, kEqual, kSlowLast, kSlowFirst, missing, missing, kEqual})
    EXPECT_NE(planner.update(costs), Verdict::change);
  EXPECT_NE(best_split(planner.split(), noisy), planner.split());
  EXPECT_EQ(planner.update(Costs{110, 100, 100, 100}, SplitPlanner::Mode::eager), Verdict::undecided);
  EXPECT_EQ(planner.update(kSlowLast, SplitPlanner::Mode::eager), Verdict::change);
}

Config config_with(const std::vector<std::string>& settings) {
  return Config::parse("{model: mlp, batch: {global: 256, balance: true}, train: {steps: 1}}", "test",
                       settings, config_schema());
}

TEST(BalancingPlan, one_microbatch_per_rank_becomes_several) {
  for (const auto& [per_rank, size] : {std::pair{128, 16}, {100, 10}, {37, 4}, {16, 4}, {4, 2}, {2, 1}})
    EXPECT_EQ(balanced_microbatch(std::int64_t{4} * per_rank, 4), size) << per_rank;
  const auto microbatch = [](const std::string& setting, int ranks) {
    return require_plan(config_with({setting}), {.ranks = ranks}, {}).batch.microbatch;
  };
  EXPECT_EQ(microbatch("batch.microbatch=0", 4), 8);
  EXPECT_EQ(microbatch("batch.microbatch=64", 4), 8);
  EXPECT_EQ(microbatch("batch.microbatch=32", 4), 32);
  EXPECT_EQ(microbatch("batch.balance=false", 4), 64);
  EXPECT_EQ(microbatch("batch.microbatch=0", 3), 8);
  EXPECT_THROW(microbatch("batch.balance=false", 3), Error);
  EXPECT_EQ(microbatch("batch.microbatch=0", 1), 256);
  EXPECT_FALSE(require_plan(config_with({"batch.global=4"}), {.ranks = 4}, {}).balanced);
}

TEST(BalancingPlan, is_off_under_an_asynchronous_rule) {
  RunPlan plan;
  plan.batch = {256, 64};
  plan.sync.traits.asynchronous = true;
  plan_balancing(config_with({}), {}, 4, plan);
  EXPECT_FALSE(plan.balanced);
  EXPECT_EQ(plan.batch.microbatch, 64);
  EXPECT_TRUE(plan.notes.at(0).starts_with("batch.balance is off"));
}

TEST(BalancingPlan, is_rejected_and_not_recommended_where_the_split_is_fixed) {
  const auto check = [](const std::vector<std::string>& settings, const WorkloadTraits& workload) {
    const Config config = config_with(settings);
    for (const RunSite& site : {RunSite{}, RunSite{.ranks = 4}}) {
      const std::vector<Error> conflicts = plan_run(config, site, workload).conflicts;
      ASSERT_EQ(conflicts.size(), 1U);
      EXPECT_TRUE(std::string(conflicts[0].what()).starts_with("batch.balance cannot be used"));
    }
    EXPECT_EQ(balancing_advice(config, workload, {}), "");
  };
  check({"train.reproducible=true", "batch.microbatch=8"}, {});
  check({"train.gradients=bf16", "train.precision=bf16"}, {});
  check({}, {.synchronised_norm = "norm"});
  check({}, {.rank_dependent_order = "files"});
  EXPECT_TRUE(
      balancing_advice(config_with({"batch.balance=false"}), {}, {}).starts_with("set batch.balance=true"));
}

}  // namespace
}  // namespace lockstep::trainer::split_planner_test
