// Synchronous groups with owners of slots between them.
#include <gtest/gtest.h>

#include <cmath>

#include "tests/trainer/recorded_run.h"
#include "tests/trainer/sync/rule_bench.h"
#include "tests/trainer/sync/rule_runs.h"

namespace lockstep::trainer::hybrid_test {
namespace {

Overrides hybrid(int groups, int staleness, const Overrides& more = {}) {
  Overrides all{"sync.name=hybrid", "sync.hybrid.groups=" + std::to_string(groups),
                "sync.hybrid.staleness=" + std::to_string(staleness)};
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

TEST(Hybrid, without_staleness_is_bulk_synchronous_training) {
  for (const auto& [ranks, groups] : {std::pair{2, 2}, std::pair{3, 3}, std::pair{4, 2}, std::pair{4, 4}})
    EXPECT_LT(distance(hybrid(groups, 0), {}, ranks), 1e-6) << groups << " groups of " << ranks << " ranks";
  // Negative controls: older updates, and groups that meet in every other step.
  EXPECT_GT(distance(hybrid(4, 3), {}, 4), 1e-5);
  EXPECT_GT(distance(hybrid(2, 0, {"sync.period=2"}), {}, 4), 1e-5);
}

TEST(Hybrid, of_one_group_or_one_rank_is_bulk_synchronous_training) {
  EXPECT_EQ(train_once("images", hybrid(1, 4), 3), train_once("images", {}, 3));
  EXPECT_EQ(train_once("images", hybrid(2, 4), 1), train_once("images", {}, 1));
}

TEST(Hybrid, owners_can_have_the_momentum) {
  const Overrides outside = hybrid(2, 0, {"optimizer.sgd.momentum=0", "sync.hybrid.momentum=0.9"});
  EXPECT_LT(distance(outside, {"optimizer.sgd.momentum=0.9", "optimizer.sgd.nesterov=true"}, 4), 1e-6);
}

/// As many groups of a turn as the bound asks for: with 4 groups 1 makes two turns of two.
TEST(Hybrid, staleness_stays_within_its_bound) {
  EXPECT_LT(distance(hybrid(4, 3), hybrid(4, 9), 4), 1e-12);
  EXPECT_LT(distance(hybrid(4, 1), hybrid(4, 2), 4), 1e-12);
  EXPECT_GT(distance(hybrid(4, 1), hybrid(4, 3), 4), 1e-6);
}

/// The momentum with which plain updates of a quadratic loss would shrink its values as fast as these do: the
/// root z of z^2 - (1 + m - (1 - m) a) z + m = 0, with the share a of a value that one group's update takes.
double implicit_momentum(int groups, int staleness) {
  constexpr float kRate = 1.0f / 64;
  constexpr int kRounds = 8;
  double shrinks = 0;
  on_benches(
      groups, hybrid(groups, staleness, {"batch.global=16"}), [](int) { return 1.0f; },
      [&](RuleBench& bench, int rank) {
        for (int round = 0; round < kRounds; ++round) bench.step(kRate, 1);
        const double before = bench.value();
        for (int round = 0; round < kRounds; ++round) bench.step(kRate, 1);
        if (rank == 0) shrinks = std::pow(bench.value() / before, 1.0 / kRounds);
      });
  const double updates = staleness == 0 ? 1 : groups;  // in a round
  const double z = std::pow(shrinks, 1 / updates), a = static_cast<double>(kRate) / updates;
  return z * (1 - z - a) / (1 - z - a * z);
}

TEST(Hybrid, staleness_acts_as_a_momentum_of_one_minus_one_by_groups) {
  for (const int groups : {2, 4, 8}) {
    EXPECT_NEAR(implicit_momentum(groups, groups - 1), 1 - 1.0 / groups, 0.02) << groups;
    EXPECT_NEAR(implicit_momentum(groups, 0), 0, 0.02) << "negative control: " << groups << " groups at once";
  }
}

TEST(Hybrid, learns) {
  const Overrides more{"train.steps=60", "sync.period=2"};
  const float early = train_once("images", hybrid(2, 4, {"train.steps=1"}), 4).loss;
  EXPECT_LT(train_once("images", hybrid(2, 4, more), 4).loss, 0.5f * early);
}

TEST(Hybrid, members_of_a_group_are_equal_and_the_last_group_has_the_newest_values) {
  const std::vector<StateMap> ranks = own_states(hybrid(2, 1, {"optimizer.name=adamw"}), 4);
  const std::string model = "replica/model/", newest = "replica/sync/newest/";
  EXPECT_EQ(below(ranks[0], model), below(ranks[1], model));
  EXPECT_EQ(below(ranks[2], model), below(ranks[3], model));
  EXPECT_NE(below(ranks[0], model), below(ranks[2], model));
  const auto last = below(ranks[3], model + "values/"), first = below(ranks[0], model + "values/");
  std::size_t slots = 0;
  for (const StateMap& owner : ranks) {
    for (const auto& [key, entry] : owner.entries) {
      if (!key.starts_with(newest)) continue;
      EXPECT_EQ(last.at(key.substr(newest.size())), entry.bytes) << key;
      EXPECT_NE(first.at(key.substr(newest.size())), entry.bytes) << key;
      ++slots;
    }
  }
  EXPECT_EQ(slots, last.size());  // each has one owner
}

TEST(Hybrid, interrupted_and_resumed_equals_uninterrupted) {
  for (const Overrides& more : {Overrides{}, Overrides{"optimizer.name=adamw", "sync.period=3"},
                                Overrides{"train.clip_norm=0.1", "sync.period=3", "model.name=mlp"}}) {
    Overrides overrides = hybrid(2, 4, {"train.steps=12", "sync.hybrid.momentum=0.5"});
    overrides.insert(overrides.end(), more.begin(), more.end());
    expect_exact_resume(overrides, 3, 4);
  }
}

TEST(Hybrid, goes_on_with_other_groups_and_ranks) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const std::string run = scratch.path() + "/run";
  const Overrides more{"train.steps=20"};
  EXPECT_EQ(run_part(scratch.path(), run, hybrid(2, 4, more), 2, false, 4).exit_code, 75);
  EXPECT_EQ(run_part(scratch.path(), run, hybrid(4, 4, more), 2, true, 4).exit_code, 75);
  EXPECT_EQ(run_part(scratch.path(), run, hybrid(2, 4, more), 0, true, 2).exit_code, 0);
}

/// Sample 13 is in the first step: one rank meets it, its group skips the step, then all ranks do.
TEST(Hybrid, number_that_is_not_finite_in_one_group_is_met_by_all) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5", 13);
  Overrides overrides = hybrid(2, 4, {"data.shuffle=false", "sync.period=3"});
  const auto run = [&] { return run_part(scratch.path(), scratch.path() + "/run", overrides, 0, false, 4); };
  try {
    static_cast<void>(run());
    FAIL() << "trained on a NaN";
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::diverged) << error.what();
  }
  overrides.emplace_back("train.on_nonfinite=skip");
  EXPECT_EQ(run().exit_code, 0);
}

TEST(Hybrid, counts_what_it_sends_in_groups_and_between_them) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const auto sent = [&](const Overrides& overrides, int ranks) {
    Recorded record;
    static_cast<void>(
        run_recorded(scratch.path(), overrides, ranks, {.run_directory = scratch.path()}, record));
    return record.wire_bytes;
  };
  const std::int64_t pair = sent({}, 2);
  EXPECT_GT(pair, 0);
  EXPECT_EQ(sent(hybrid(2, 0, {"sync.period=5"}), 4), pair) << "in a step in which groups do not meet";
  EXPECT_GT(sent(hybrid(2, 0), 4), pair + pair / 2);
}

TEST(Hybrid, refuses_groups_of_different_sizes) {
  try {
    static_cast<void>(train_once("images", hybrid(2, 4), 3));
    FAIL() << "trained";
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::config) << error.what();
    EXPECT_NE(error.hint().find("sync.hybrid.groups"), std::string::npos) << error.hint();
  }
}

}  // namespace
}  // namespace lockstep::trainer::hybrid_test
