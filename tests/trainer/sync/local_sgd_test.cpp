// Replicas that train by themselves and meet now and then: what that must not change, and what no rank may do
// alone.
#include <gtest/gtest.h>

#include <limits>
#include <mutex>

#include "tests/support/thread_world.h"
#include "tests/trainer/recorded_run.h"
#include "tests/trainer/sync/rule_bench.h"
#include "tests/trainer/sync/rule_runs.h"

namespace lockstep::trainer::local_sgd_test {
namespace {

Overrides local(int period, const Overrides& more = {}) {
  Overrides all{"sync.name=local_sgd", "sync.period=" + std::to_string(period)};
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

TEST(LocalSgd, with_period_one_equals_bulk_synchronous_training) {
  for (const char* momentum : {"average", "keep"}) {
    const std::string setting = std::string("sync.local_sgd.momentum=") + momentum;
    for (const int ranks : {2, 3, 4}) {
      EXPECT_LT(distance(local(1, {setting}), {}, ranks), 1e-6) << ranks << " ranks, momentum " << momentum;
    }
  }
}

// Negative controls: longer periods, and an optimizer that is not linear in its gradients.
TEST(LocalSgd, with_longer_periods_or_adam_is_another_training) {
  EXPECT_GT(distance(local(3), {}, 2), 1e-4);
  EXPECT_GT(distance(local(1, {"optimizer.name=adamw"}), {"optimizer.name=adamw"}, 2), 1e-4);
}

TEST(LocalSgd, of_one_rank_is_plain_training) {
  EXPECT_EQ(train_once("images", local(3), 1), train_once("images", {}, 1));
}

TEST(LocalSgd, learns) {
  const Hashes early = train_once("images", local(4, {"train.steps=1"}), 4);
  const Hashes late = train_once("images", local(4, {"train.steps=60"}), 4);
  EXPECT_LT(late.loss, 0.5f * early.loss);
}

/// Else nobody would settle replicas that have trained from recordings since they met.
TEST(LocalSgd, replicas_are_apart_after_a_step_that_was_replayed) {
  const auto one = [](int /*rank*/) { return 1.0f; };
  on_benches(2, local(2), one, [](RuleBench& bench, int /*rank*/) {
    bench.step(0.5f, 0.5f);
    EXPECT_TRUE(bench.rule().out_of_sync());
    bench.step(0.5f, 0.5f);
    EXPECT_FALSE(bench.rule().out_of_sync());  // they have met
    bench.rule().replayed();
    EXPECT_TRUE(bench.rule().out_of_sync());
  });
}

TEST(LocalSgd, keeps_momenta_where_a_meeting_was_refused) {
  const Overrides overrides = local(2, {"sync.local_sgd.momentum=reset", "optimizer.sgd.momentum=0.5"});
  const auto moves = [&](float curvature) {
    bool moved = false;
    on_benches(
        2, overrides, [](int) { return 1.0f; },
        [&](RuleBench& bench, int rank) {
          bench.step(0.5f, 0.5f);
          bench.step(0.5f, curvature);
          bench.agreement().acknowledge();
          const float before = bench.value();
          bench.step(0.5f, 0);
          if (rank == 0) moved = bench.value() != before;
        });
    return moved;
  };
  EXPECT_TRUE(moves(std::numeric_limits<float>::quiet_NaN()));
  EXPECT_FALSE(moves(0.5f));  // negative control: they met
}

/// Evaluations, checkpoints and guards make all replicas one model and give them back.
TEST(LocalSgd, is_not_changed_by_evaluations_and_checkpoints) {
  const Overrides quiet = local(4, {"train.steps=10", "train.ema=0.5"});
  Overrides busy = quiet;
  busy.insert(busy.end(), {"eval.every_steps=3", "checkpoint.every_steps=1"});
  EXPECT_EQ(train_once("images", busy, 2), train_once("images", quiet, 2));
}

class LocalSgdResume : public testing::TestWithParam<Overrides> {};

TEST_P(LocalSgdResume, interrupted_and_resumed_equals_uninterrupted) {
  Overrides overrides = local(3, {"train.steps=12", "rate_shape.name=cosine"});
  overrides.insert(overrides.end(), GetParam().begin(), GetParam().end());
  expect_exact_resume(overrides);
}
INSTANTIATE_TEST_SUITE_P(Ways, LocalSgdResume,
                         testing::Values(Overrides{}, Overrides{"train.ema=0.5"},
                                         Overrides{"optimizer.name=adamw", "sync.local_sgd.momentum=keep"},
                                         Overrides{"sync.local_sgd.momentum=reset"}));

TEST(LocalSgd, goes_on_at_another_number_of_ranks_and_under_the_bulk_rule) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Outcome part = run_part(scratch.path(), scratch.path() + "/run", local(4), 2, false, 2);
  EXPECT_EQ(part.exit_code, 75);
  EXPECT_EQ(
      run_part(scratch.path(), scratch.path() + "/run", local(4, {"train.steps=9"}), 0, true, 4).exit_code,
      0);
  EXPECT_EQ(run_part(scratch.path(), scratch.path() + "/run", {"train.steps=12"}, 0, true, 4).exit_code, 0);
}

/// What rank 0 was told of its steps.
class Steps final : public RunLog {
 public:
  void start(const RunFacts&) override {}
  void step(const StepRecord& record) override { results.push_back(record.result); }
  void evaluation(std::int64_t, const Evaluation&, bool) override {}
  void checkpoint(std::int64_t, const std::string&, double) override {}
  void note(std::string_view) override {}
  void finish(const RunEnd&) override {}
  std::vector<StepResult> results;
};

TEST(LocalSgd, sends_nothing_between_meetings) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Config config =
      tiny_config(scratch.path(), "images", local(3, {"train.steps=7", "allreduce.name=ring"}));
  std::vector<Steps> logs(2);
  comm::run_ranks_as_threads(2, [&](comm::World& world) {
    static_cast<void>(train(config, world, logs[static_cast<std::size_t>(world.rank())],
                            {.run_directory = scratch.path()}));
  });
  ASSERT_EQ(logs[0].results.size(), 7u);
  for (const StepResult& result : logs[0].results) {
    const bool meets = result.step % 3 == 2;
    EXPECT_EQ(result.agreed, meets) << result.step;
    EXPECT_EQ(result.wire_bytes > 0, meets) << result.step;
  }
  // Ranks know the loss of all when they agree, else their own.
  EXPECT_EQ(logs[0].results[2].loss, logs[1].results[2].loss);
  EXPECT_NE(logs[0].results[3].loss, logs[1].results[3].loss);
}

/// Sample 13 is in the first step, which one rank of two meets; both stop, at whatever step they agree in.
TEST(LocalSgd, number_that_is_not_finite_on_one_rank_is_met_by_all) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5", 13);
  for (const Overrides& when : {Overrides{"train.steps=6"}, Overrides{"train.steps=2"},
                                Overrides{"train.steps=6", "eval.every_steps=1"}}) {
    Overrides overrides = local(4, {"data.shuffle=false"});
    overrides.insert(overrides.end(), when.begin(), when.end());
    try {
      static_cast<void>(run_part(scratch.path(), scratch.path() + "/run", overrides, 0, false));
      FAIL() << "trained on a NaN";
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::diverged) << error.what();
      EXPECT_NE(std::string(error.what()).find("step 0 produced NaN or Inf: rank 1"), std::string::npos)
          << error.what();
    }
    overrides.emplace_back("train.on_nonfinite=skip");
    EXPECT_EQ(run_part(scratch.path(), scratch.path() + "/run", overrides, 0, false).exit_code, 0);
  }
}

TEST(LocalSgd, request_to_one_rank_stops_all_where_they_agree) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Config config = tiny_config(scratch.path(), "images", local(4, {"train.steps=40"}));
  expect_all_stop_with_one(config, scratch.path(), 3);
}

TEST(LocalSgd, refuses_what_it_cannot_keep_with_the_reason) {
  const std::pair<const char*, const char*> kRefused[] = {
      {"train.reproducible=true", "train.reproducible"},
      {"compress.name=dgc", "compress.name"},
      {"model.cnn.synchronised_norm=true", "synchronised_norm"},
  };
  for (const auto& [setting, key] : kRefused) {
    try {
      static_cast<void>(train_once("images", local(2, {setting}), 2));
      ADD_FAILURE() << "trained with " << setting;
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::config) << error.what();
      EXPECT_NE(error.hint().find(key), std::string::npos) << error.hint();
    }
  }
}

TEST(LocalSgd, does_not_send_a_momentum_of_zero) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const auto sent = [&](const char* momentum, const char* rule) {
    Recorded record;
    static_cast<void>(run_recorded(scratch.path(), {"sync.period=2", momentum, rule}, 2,
                                   {.run_directory = scratch.path()}, record));
    return record.wire_bytes;
  };
  const std::int64_t model =
      sent("optimizer.sgd.momentum=0.9", "sync={name: local_sgd, period: 2, local_sgd: {momentum: keep}}");
  for (const char* rule : {"sync.name=local_sgd", "sync.name=slowmo"}) {
    EXPECT_EQ(sent("optimizer.sgd.momentum=0", rule), model) << rule;
    EXPECT_GT(sent("optimizer.sgd.momentum=0.9", rule), model) << rule;
  }
}

}  // namespace
}  // namespace lockstep::trainer::local_sgd_test
