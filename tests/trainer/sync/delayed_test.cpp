// Gradients that are applied later: by how much, what that does to stability, and what it must not change.
#include <gtest/gtest.h>

#include <chrono>
#include <cmath>
#include <future>
#include <numbers>
#include <vector>

#include "tests/support/slow_machine.h"
#include "tests/trainer/sync/rule_bench.h"

namespace lockstep::trainer::delayed_test {
namespace {

Overrides delayed(int steps, const Overrides& more = {}) {
  Overrides all{"sync.name=delayed", "sync.delayed.steps=" + std::to_string(steps),
                "sync.delayed.warmup_steps=0"};
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

float one(int /*rank*/) { return 1; }

/// Powers of two make all of it exact.
TEST(Delayed, applies_each_gradient_once_and_exactly_so_many_steps_later) {
  for (const int delay : {1, 2, 3}) {
    on_benches(2, delayed(delay), one, [&](RuleBench& bench, int /*rank*/) {
      std::vector<float> expected{1};
      for (int step = 0; step < 12; ++step) {
        bench.step(0.5f, 0.5f);
        const auto stale = static_cast<std::size_t>(step - delay);
        expected.push_back(expected.back() - (step < delay ? 0 : 0.25f * expected[stale]));
        EXPECT_EQ(bench.value(), expected.back()) << "delay " << delay << ", step " << step;
      }
    });
  }
}

/// On GPUs a step without a delay squares its first gradients ahead of the others.
TEST(Delayed, clips_by_the_norm_of_what_it_applies_alone) {
  for (const float left : {0.0f, 1000.0f}) {
    on_benches(2, delayed(1), one, [&](RuleBench& bench, int /*rank*/) {
      std::vector<float> first{left};
      bench.agreement().add_first_squares({first.data(), 1, Dtype::f32, Device{}});
      bench.step(0.5f, 0.5f);
      EXPECT_EQ(bench.agreement().scalars()->gradient_norm, 0) << "nothing is applied";
      bench.step(0.5f, 0.5f);
      EXPECT_GT(bench.agreement().scalars()->gradient_norm, 0);
      EXPECT_LT(bench.agreement().scalars()->gradient_norm, 100);
    });
  }
}

/// How far a value is from the minimum after so many steps at `share` of the largest stable rate.
double distance_after(int delay, int steps, double share) {
  const double limit = 2 * std::sin(std::numbers::pi / (2 * (2 * delay + 1)));
  double most = 0;
  on_benches(1, delayed(delay), one, [&](RuleBench& bench, int /*rank*/) {
    for (int step = 0; step < steps; ++step) {
      bench.step(static_cast<float>(share * limit), 1);
      if (step + 20 >= steps) most = std::max(most, std::abs(static_cast<double>(bench.value())));
    }
  });
  return most;
}

TEST(Delayed, is_stable_up_to_the_known_rate_and_not_beyond) {
  for (const int delay : {1, 2}) {
    EXPECT_LT(distance_after(delay, 800, 0.98), 0.1) << delay;
    EXPECT_GT(distance_after(delay, 800, 1.02), 10) << delay;
  }
}

/// Whether rank 0 ends its second step while the other's gradients of that step are held back.
bool ends_before_gradients_come(const Overrides& overrides, std::chrono::milliseconds patience) {
  std::promise<void> ended;
  const std::shared_future<void> end = ended.get_future().share();
  bool before = false;
  on_benches(2, overrides, one, [&](RuleBench& bench, int rank) {
    bench.step(0.5f, 0.5f);
    if (rank == 1) {
      bench.before_gradients = [&] {
        bench.exchange().stream().host([&] { before = end.wait_for(patience) == std::future_status::ready; });
      };
    }
    bench.step(0.5f, 0.5f);
    if (rank == 0) ended.set_value();
    bench.exchange().stream().synchronize();
  });
  return before;
}

TEST(Delayed, does_not_wait_for_gradients_of_the_same_step) {
  EXPECT_TRUE(ends_before_gradients_come(delayed(1), std::chrono::seconds(kHung_s)));
  EXPECT_FALSE(ends_before_gradients_come({}, std::chrono::milliseconds(100)));  // negative control
}

TEST(Delayed, without_delay_or_still_warming_up_is_bulk_synchronous_training) {
  const Hashes bulk = train_once("images", {}, 3);
  EXPECT_EQ(train_once("images", delayed(0), 3), bulk);
  EXPECT_EQ(train_once("images", delayed(1, {"sync.delayed.warmup_steps=6"}), 3), bulk);
  EXPECT_NE(train_once("images", delayed(1), 3), bulk);  // negative control
}

TEST(Delayed, keeps_its_bits_at_any_number_of_ranks_when_reproducible) {
  const Overrides overrides = delayed(1, {"train.reproducible=true", "sync.delayed.warmup_steps=2"});
  const Hashes alone = train_once("images", overrides, 1);
  EXPECT_EQ(train_once("images", overrides, 2), alone);
  EXPECT_EQ(train_once("images", overrides, 4), alone);
}

/// Gradients on their way belong to the run, whoever sent them.
TEST(Delayed, goes_on_exactly_at_another_number_of_ranks_when_reproducible) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Overrides overrides = delayed(1, {"train.steps=12", "train.reproducible=true"});
  const Outcome whole = run_part(scratch.path(), scratch.path() + "/whole", overrides, 0, false, 2);
  EXPECT_EQ(run_part(scratch.path(), scratch.path() + "/part", overrides, 3, false, 2).exit_code, 75);
  const Outcome rest = run_part(scratch.path(), scratch.path() + "/part", overrides, 0, true, 4);
  EXPECT_EQ(hashes_of(rest), hashes_of(whole));
}

/// The loss is finite, so it takes the sum of gradients to tell.
TEST(Delayed, gradient_that_is_not_finite_is_told_with_its_samples) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5", 45);  // in the third step
  Overrides overrides = delayed(1, {"data.shuffle=false"});
  try {
    static_cast<void>(run_part(scratch.path(), scratch.path() + "/run", overrides, 0, false));
    FAIL() << "trained on a NaN";
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::diverged) << error.what();
    EXPECT_NE(std::string(error.what()).find("samples 44, 45"), std::string::npos) << error.what();
  }
  overrides.emplace_back("train.on_nonfinite=skip");
  EXPECT_EQ(run_part(scratch.path(), scratch.path() + "/run", overrides, 0, false).exit_code, 0);
}

/// A step's sum and new values of a sharded optimizer travel one behind the other.
TEST(Delayed, with_a_sharded_optimizer_is_the_same_training) {
  // Reproducible mode predicts from the last update, as a sharded optimizer must.
  for (const char* mode : {"sync.delayed.predict=off", "train.reproducible=true"}) {
    const Overrides whole = delayed(1, {"optimizer.name=adamw", mode});
    const Overrides sharded = delayed(1, {"optimizer.name=adamw", mode, "optimizer.shard=true"});
    EXPECT_EQ(train_once("images", sharded, 3), train_once("images", whole, 3)) << mode;
  }
}

}  // namespace
}  // namespace lockstep::trainer::delayed_test
