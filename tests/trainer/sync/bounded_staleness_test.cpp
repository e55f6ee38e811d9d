// Ranks that run ahead of the slowest one: how far, which gradients they apply meanwhile, and what ends a run
// that would apply older ones.
#include <gtest/gtest.h>

#include <chrono>
#include <future>
#include <vector>

#include "tests/support/slow_machine.h"
#include "tests/trainer/recorded_run.h"
#include "tests/trainer/sync/rule_bench.h"
#include "tests/trainer/sync/rule_runs.h"

namespace lockstep::trainer::bounded_staleness_test {
namespace {

Overrides bounded(int bound, const Overrides& more = {}) {
  Overrides all{"sync.name=bounded_staleness", "sync.bounded_staleness.bound=" + std::to_string(bound),
                "sync.bounded_staleness.warmup_steps=0"};
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

float one(int /*rank*/) { return 1; }

/// Powers of two make all of it exact.
TEST(BoundedStaleness, applies_each_gradient_once_and_as_many_steps_later_as_the_bound) {
  for (const int bound : {1, 2, 4}) {
    on_benches(2, bounded(bound), one, [&](RuleBench& bench, int /*rank*/) {
      std::vector<float> expected{1};
      for (int step = 0; step < 12; ++step) {
        bench.step(0.5f, 0.5f);
        const auto stale = static_cast<std::size_t>(step - bound);
        expected.push_back(expected.back() - (step < bound ? 0 : 0.25f * expected[stale]));
        EXPECT_EQ(bench.value(), expected.back()) << "bound " << bound << ", step " << step;
        EXPECT_EQ(bench.rule().staleness(), step < bound ? 0 : bound);
      }
    });
  }
}

/// Whether rank 0 ends so many steps while rank 1 stands still.
bool gets_ahead(const Overrides& overrides, int steps, std::chrono::milliseconds patience) {
  std::promise<void> ended;
  const std::shared_future<void> end = ended.get_future().share();
  bool ahead = false;
  on_benches(2, overrides, one, [&](RuleBench& bench, int rank) {
    for (int step = 0; step < 4; ++step) bench.step(0.5f, 0.5f);
    if (rank == 1) ahead = end.wait_for(patience) == std::future_status::ready;
    for (int step = 0; step < steps; ++step) bench.step(0.5f, 0.5f);
    if (rank == 0) ended.set_value();
  });
  return ahead;
}

TEST(BoundedStaleness, rank_goes_on_until_it_is_as_far_ahead_as_the_bound) {
  constexpr std::chrono::milliseconds kLong(1000 * kHung_s), kShort(100);
  for (const int bound : {1, 3}) {
    EXPECT_TRUE(gets_ahead(bounded(bound), bound, kLong)) << bound;
    EXPECT_FALSE(gets_ahead(bounded(bound), bound + 1, kShort)) << bound;
  }
}

/// A step that needed its own losses would wait for all gradients that were sent before them.
TEST(Delayed, waits_only_for_the_losses_that_follow_the_gradients_it_applies) {
  constexpr std::chrono::milliseconds kLong(1000 * kHung_s), kShort(100);
  Overrides delayed{"sync.name=delayed", "sync.delayed.steps=3", "sync.delayed.warmup_steps=0"};
  EXPECT_TRUE(gets_ahead(delayed, 2, kLong));
  EXPECT_FALSE(gets_ahead(delayed, 3, kShort));
  delayed.emplace_back("sync.delayed.predict=off");
  EXPECT_FALSE(gets_ahead(delayed, 1, kShort));
}

TEST(BoundedStaleness, gradient_older_than_the_bound_is_a_fault) {
  const auto train = [](std::int64_t lost) {
    on_benches(2, bounded(2), one, [&](RuleBench& bench, int /*rank*/) {
      for (int step = 0; step < 4; ++step) bench.step(0.5f, 0.5f);
      bench.leave_out(lost);
      bench.step(0.5f, 0.5f);
    });
  };
  EXPECT_NO_THROW(train(0));
  try {
    train(1);
    FAIL() << "applied it";
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::internal);
    EXPECT_NE(std::string(error.what()).find("gradients of step 2"), std::string::npos) << error.what();
  }
}

TEST(BoundedStaleness, without_a_bound_or_still_warming_up_is_bulk_synchronous_training) {
  const Hashes bulk = train_once("images", {}, 3);
  EXPECT_EQ(train_once("images", bounded(0), 3), bulk);
  EXPECT_EQ(train_once("images", bounded(2, {"sync.bounded_staleness.warmup_steps=6"}), 3), bulk);
  EXPECT_NE(train_once("images", bounded(2), 3), bulk);  // negative control
}

/// `delayed` has the same warm-up.
TEST(BoundedStaleness, warm_up_that_leaves_no_step_with_a_delay_is_told_in_its_place) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  for (const std::string rule : {"delayed", "bounded_staleness"}) {
    const std::string key = "sync." + rule + ".warmup_steps";
    for (const int warmup : {5, 6, 100}) {  // of 6 steps
      Recorded record;
      const Overrides overrides{"sync.name=" + rule, key + "=" + std::to_string(warmup)};
      static_cast<void>(
          run_recorded(scratch.path(), overrides, 2, {.run_directory = scratch.path()}, record));
      EXPECT_EQ(record.noted(key), warmup > 5) << rule << " " << warmup;
      EXPECT_EQ(record.noted("step(s) later"), warmup == 5) << rule << " " << warmup;
    }
  }
}

/// The same gradients in the same steps; only who waits for whom differs, and which loss a step reports.
TEST(BoundedStaleness, trains_as_delayed_gradients_do) {
  const Hashes late = train_once("images", bounded(2), 3);
  const Hashes delayed =
      train_once("images", {"sync.name=delayed", "sync.delayed.steps=2", "sync.delayed.warmup_steps=0"}, 3);
  EXPECT_EQ(late.parameters, delayed.parameters);
  EXPECT_NE(late.loss, delayed.loss);
}

/// What is on its way belongs to the run, whoever sent it: also the statistics of batch norms.
TEST(BoundedStaleness, goes_on_exactly_at_another_number_of_ranks_when_reproducible) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Overrides overrides = bounded(3, {"train.steps=14", "train.reproducible=true"});
  const Outcome whole = run_part(scratch.path(), scratch.path() + "/whole", overrides, 0, false, 2);
  EXPECT_EQ(run_part(scratch.path(), scratch.path() + "/part", overrides, 3, false, 2).exit_code, 75);
  const Outcome rest = run_part(scratch.path(), scratch.path() + "/part", overrides, 0, true, 4);
  EXPECT_EQ(hashes_of(rest), hashes_of(whole));
}

/// Others learn of it late, but of the right step and samples.
TEST(BoundedStaleness, loss_that_is_not_finite_is_told_with_its_step_and_samples) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5", 61);  // in the fourth step
  Overrides overrides = bounded(2, {"data.shuffle=false"});
  try {
    static_cast<void>(run_part(scratch.path(), scratch.path() + "/run", overrides, 0, false));
    FAIL() << "trained on a NaN";
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::diverged) << error.what();
    EXPECT_NE(std::string(error.what()).find("step 3 produced NaN or Inf"), std::string::npos)
        << error.what();
    EXPECT_NE(std::string(error.what()).find("60, 61"), std::string::npos) << error.what();
  }
  overrides.emplace_back("train.on_nonfinite=skip");
  EXPECT_EQ(run_part(scratch.path(), scratch.path() + "/run", overrides, 0, false).exit_code, 0);
}

TEST(BoundedStaleness, refuses_what_makes_ranks_wait_in_every_step) {
  for (const char* setting : {"optimizer.shard=true", "model.cnn.synchronised_norm=true"}) {
    try {
      static_cast<void>(train_once("images", bounded(2, {setting}), 2));
      FAIL() << "trained with " << setting;
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::config) << error.what();
    }
  }
}

}  // namespace
}  // namespace lockstep::trainer::bounded_staleness_test
