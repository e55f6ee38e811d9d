// What every rule of synchronisation promises, asked of each row of the table.
#include <gtest/gtest.h>

#include <cmath>
#include <map>
#include <string>
#include <vector>

#include "job/files/manifest.h"
#include "tests/support/stored_weights.h"
#include "tests/trainer/recorded_run.h"
#include "tests/trainer/sync/rule_bench.h"
#include "tests/trainer/sync/rule_runs.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/state_file.h"
#include "trainer/run/step_engine.h"
#include "trainer/setup/synchronisation.h"
#include "trainer/sync/registry.h"

namespace lockstep::trainer::sync_conformance_test {
namespace {

class EveryRule : public testing::TestWithParam<std::string> {
 protected:
  EveryRule() { write_tiny_images(scratch_.path() + "/images.h5"); }

  /// Short periods, so that small runs see all that a rule does.
  static Overrides with(const Overrides& more) {
    Overrides all{"sync.name=" + GetParam(), "sync.period=3", "sync.delayed.warmup_steps=1",
                  "sync.bounded_staleness.warmup_steps=1", "sync.diloco.momentum=0.3"};
    all.insert(all.end(), more.begin(), more.end());
    return all;
  }
  [[nodiscard]] Outcome run(const char* directory, const Overrides& more, int stop_after = 0,
                            bool resume = false, int ranks = 2) const {
    return run_part(scratch_.path(), scratch_.path() + directory, with(more), stop_after, resume, ranks);
  }

  ScratchDirectory scratch_;
};

// CTest runs each suite as one test with one timeout. A single suite would exceed it under a sanitizer.
using EveryRuleResumed = EveryRule;
using EveryRuleCompressed = EveryRule;
using EveryRuleRecompressed = EveryRule;

/// With these settings a rule is bulk-synchronous training. `gossip`, `easgd` and `adasum` have none.
const std::map<std::string, Overrides> kNeutral{
    {"bulk", {}},
    {"delayed", {"sync.delayed.steps=0"}},
    {"bounded_staleness", {"sync.bounded_staleness.bound=0"}},
    {"local_sgd", {"sync.period=1"}},
    {"slowmo", {"sync.period=1", "sync.slowmo.beta=0"}},
    {"diloco", {"sync.period=1", "sync.diloco.rate=1", "sync.diloco.momentum=0"}},
    {"hybrid", {"sync.period=1", "sync.hybrid.staleness=0"}}};

TEST_P(EveryRule, at_its_neutral_setting_is_bulk_synchronous_training) {
  const auto neutral = kNeutral.find(GetParam());
  if (neutral != kNeutral.end()) {
    EXPECT_LT(distance(with(neutral->second), {}, 2), 1e-6);
  } else {
    EXPECT_GT(distance(with({"sync.period=1"}), {}, 2), 1e-6) << "it has a neutral setting: test that";
  }
}

TEST_P(EveryRule, on_one_rank_is_plain_training) {
  const auto neutral = kNeutral.find(GetParam());
  const Overrides settings = neutral == kNeutral.end() ? Overrides{} : neutral->second;
  EXPECT_EQ(train_once("images", with(settings), 1), train_once("images", {}, 1));
}

TEST_P(EveryRule, learns) {
  const Hashes early = train_once("images", with({"train.steps=2"}), 4);
  const Hashes late = train_once("images", with({"train.steps=60"}), 4);
  EXPECT_LT(late.loss, 0.5f * early.loss);
}

TEST_P(EveryRuleResumed, interrupted_and_resumed_equals_uninterrupted) {
  for (const char* optimizer : {"sgd", "adamw"}) {
    const Overrides overrides{"train.steps=26", "rate_shape.name=cosine", "train.ema=0.5",
                              std::string("optimizer.name=") + optimizer};
    const std::string whole = std::string("/whole ") + optimizer, part = std::string("/part ") + optimizer;
    const Outcome expected = run(whole.c_str(), overrides);
    const Outcome stopped = run(part.c_str(), overrides, 2);
    EXPECT_EQ(stopped.exit_code, 75);
    EXPECT_LT(stopped.end.steps, 26);
    const Outcome rest = run(part.c_str(), overrides, 0, true);
    EXPECT_EQ(hashes_of(rest), hashes_of(expected)) << optimizer;
    EXPECT_EQ(rest.evaluation.values, expected.evaluation.values) << optimizer;
  }
}

TEST_P(EveryRule, is_not_changed_by_evaluations_and_checkpoints) {
  const Outcome quiet = run("/quiet", {"train.steps=10"});
  const Outcome busy = run("/busy", {"train.steps=10", "eval.every_steps=3", "checkpoint.every_steps=1"});
  EXPECT_EQ(hashes_of(busy), hashes_of(quiet));
}

TEST_P(EveryRuleResumed, goes_on_at_another_number_of_ranks_and_under_the_bulk_rule) {
  EXPECT_EQ(run("/run", {}, 2, false, 2).exit_code, 75);
  EXPECT_EQ(run("/run", {"train.steps=11"}, 0, true, 4).exit_code, 0);
  EXPECT_EQ(run("/run", {"train.steps=14", "sync.name=bulk"}, 0, true, 3).exit_code, 0);
  EXPECT_EQ(run("/run", {"train.steps=17"}, 0, true, 4).exit_code, 0);  // two groups, of `hybrid`, are equal
}

/// Rules keep what they remember in one place of a checkpoint, some under the same names. Replicas are apart
/// after the fifth step.
TEST_P(EveryRuleResumed, goes_on_after_any_other_rule) {
  for (const std::string other : {"delayed", "local_sgd", "adasum", "hybrid"}) {
    const std::string directory = "/after " + other;
    EXPECT_EQ(run(directory.c_str(), {"train.steps=5", "sync.name=" + other}).exit_code, 0);
    const Outcome rest = run(directory.c_str(), {"train.steps=9", "eval.every_steps=1"}, 0, true);
    EXPECT_EQ(rest.end.steps, 9) << other;
  }
}

/// Replicas are apart after the fifth step, also in the layer that nobody moves or averages from there on.
TEST_P(EveryRuleResumed, goes_on_where_slots_are_frozen) {
  EXPECT_EQ(run("/run", {"train.steps=5"}).exit_code, 0);
  const Outcome rest =
      run("/run", {"train.steps=9", "eval.every_steps=1", "optimizer.rates=[\"*1*=0\"]"}, 0, true);
  EXPECT_EQ(rest.end.steps, 9);
}

/// Sample 13 is in the first step, which one rank of two meets.
TEST_P(EveryRule, number_that_is_not_finite_on_one_rank_is_met_by_all) {
  write_tiny_images(scratch_.path() + "/images.h5", 13);
  try {
    static_cast<void>(run("/run", {"data.shuffle=false"}));
    FAIL() << "trained on a NaN";
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::diverged) << error.what();
    EXPECT_NE(std::string(error.what()).find("step 0 produced NaN or Inf: rank 1"), std::string::npos)
        << error.what();
  }
  EXPECT_EQ(run("/run", {"data.shuffle=false", "train.on_nonfinite=skip"}).exit_code, 0);
}

/// Of a model that stands still. What a meeting left between the slots of the gradients would count.
TEST_P(EveryRule, norm_of_gradients_does_not_depend_on_meetings) {
  const auto norm = [&](const char* model, const char* period) {
    Recorded record;
    const Overrides overrides =
        with({"rate.peak=1e-12", "train.steps=5", "sync.local_sgd.momentum=keep", model, period});
    static_cast<void>(
        run_recorded(scratch_.path(), overrides, 4, {.run_directory = scratch_.path()}, record));
    return record.gradient_norm;
  };
  for (const char* model :
       {"model={name: mlp, mlp: {hidden: [9, 70, 5]}}", "model={name: cnn, cnn: {channels: [30, 4]}}"}) {
    const float alone = norm(model, "sync.period=50");
    EXPECT_GT(alone, 0);
    EXPECT_NEAR(norm(model, "sync.period=2"), alone, 1e-5f * alone) << model;
  }
}

/// A third of a number, three times, need not be that number.
TEST_P(EveryRule, leaves_frozen_slots_as_they_are) {
  const auto frozen = [&](const char* directory, const Overrides& more) {
    Overrides overrides{"model={name: mlp, mlp: {hidden: [9]}}", "optimizer.rates=[\"fc2.weight=0\"]",
                        "batch.global=18", "sync.period=1", "sync.hybrid.groups=3"};
    overrides.insert(overrides.end(), more.begin(), more.end());
    EXPECT_EQ(run(directory, overrides, 0, false, 3).exit_code, 0);
    return below(read_shared_state(scratch_.path() + directory), "model/values/").at("fc2.weight");
  };
  EXPECT_EQ(frozen("/rule", {"train.steps=20"}), frozen("/start", {"train.steps=1", "sync.name=bulk"}));
}

TEST_P(EveryRule, says_so_where_replicas_do_not_meet_before_the_end) {
  const auto says = [&](const char* period) {
    Recorded record;
    const Overrides overrides = with({"train.steps=4", period});
    static_cast<void>(
        run_recorded(scratch_.path(), overrides, 2, {.run_directory = scratch_.path()}, record));
    return record.noted("sync.period synchronises replicas every 5 steps");
  };
  EXPECT_EQ(says("sync.period=5"), period_of(GetParam(), 0) > 0 && GetParam() != "bulk" &&
                                       GetParam() != "delayed" && GetParam() != "bounded_staleness");
  EXPECT_FALSE(says("sync.period=4"));
}

TEST_P(EveryRule, request_to_one_rank_stops_all_in_the_same_step) {
  const Config config = tiny_config(scratch_.path(), "images", with({"train.steps=60"}));
  expect_all_stop_with_one(config, scratch_.path(), 4);
}

TEST_P(EveryRule, meets_as_often_as_the_table_says_unless_told_otherwise) {
  if (period_of(GetParam(), 0) == 1) return;
  for (const std::int64_t asked : {0, 3}) {
    const Overrides overrides{"sync.name=" + GetParam(), "sync.period=" + std::to_string(asked)};
    on_benches(
        2, overrides, [](int) { return 1.0f; },
        [&](const RuleBench& bench, int) {
          EXPECT_EQ(bench.rule().agrees_every(), period_of(GetParam(), asked));
        });
  }
}

/// Both weight matrices are compressed, from the fourth step on.
Overrides compressed(const std::string& name, const Overrides& more) {
  Overrides all{"model={name: mlp, mlp: {hidden: [32]}}", "batch.microbatch=4", "rate.peak=0.02",
                "compress={name: " + name + ", min_elements: 16, exact_steps: 3, sample_every: 0}"};
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

float evaluated_loss(const Outcome& outcome) {
  for (const auto& [name, value] : outcome.evaluation.values)
    if (name == "loss") return static_cast<float>(value);
  return std::nanf("");
}

/// The first run stops within a period, and also evaluates, which must not change training.
TEST_P(EveryRuleCompressed, with_compression_learns_sends_less_and_resumes_exactly) {
  const auto train = [&](const std::string& directory, const std::string& name, const Overrides& more) {
    return run((directory + name).c_str(), compressed(name, more), 0, true, 4);
  };
  const float early = evaluated_loss(train("/early ", "none", {"train.steps=1"}));
  const Outcome exact = train("/whole ", "none", {"train.steps=36"});
  for (const std::string name : {"bf16", "int8", "topk"}) {
    const Outcome whole = train("/whole ", name, {"train.steps=36"});
    EXPECT_LT(evaluated_loss(whole), 0.5f * early) << name;
    EXPECT_LT(whole.end.wire_bytes, exact.end.wire_bytes * (GetParam() == "hybrid" ? 99 : 70) / 100) << name;
    EXPECT_NE(whole.end.parameter_hash, exact.end.parameter_hash) << name;
    EXPECT_EQ(train("/part ", name, {"train.steps=11", "eval.every_steps=4"}).end.steps, 11);
    EXPECT_EQ(hashes_of(train("/part ", name, {"train.steps=36"})), hashes_of(whole)) << name;
  }
}

/// At density 1 top-k loses nothing, so any difference comes from the state that compression adds.
TEST_P(EveryRuleCompressed, with_lossless_compression_equals_uncompressed_training) {
  const Overrides lossless = compressed("topk", {"compress.topk.density=1", "train.steps=10"});
  EXPECT_LT(distance(with(lossless), with(compressed("none", {"train.steps=10"})), 4), 1e-5);
}

/// If ranks disagreed on the base of their deltas after a resume, replicas would drift even without
/// gradients.
TEST_P(EveryRuleRecompressed, resumed_with_another_compressor_or_rank_count_comes_to_rest) {
  std::int64_t steps = 0;
  const auto train = [&](const char* name, int ranks, std::int64_t more, const char* rate) {
    steps += more;
    const Overrides overrides{"train.steps=" + std::to_string(steps), rate, "sync.period=2",
                              "compress.topk.density=0.5"};
    EXPECT_EQ(run("/run", compressed(name, overrides), 0, true, ranks).exit_code, 0);
  };
  const auto weights = [&](const StateMap& state, const std::string& scope) {
    return StateReader(state).floats(scope + "model/values/fc1.weight", {32, 36});
  };
  train("none", 4, 5, "rate.peak=0.05");
  for (const auto& [name, ranks] : {std::pair{"topk", 4}, {"int8", 2}}) {
    train(name, ranks, 80, "rate.peak=1e-12");
    const std::vector<float> mean = weights(read_shared_state(scratch_.path() + "/run"), "");
    train(name, ranks, 4, "rate.peak=1e-12");
    const bool local = sync_options(tiny_config("", "images", with({})), ranks).traits.local();
    const std::string latest = scratch_.path() + "/run/checkpoints/latest/";
    const std::vector<float> later =
        local ? weights(read_state_file(latest + rank_file(1)), std::string(kReplicaScope) + "/")
              : weights(read_shared_state(scratch_.path() + "/run"), "");
    for (std::size_t i = 0; i < mean.size(); ++i) ASSERT_NEAR(later[i], mean[i], 1e-4) << name;
    train(name, ranks, 4, "rate.peak=0.05");
  }
}

/// Sample 70 is in the fifth step of each epoch of six.
TEST_P(EveryRuleCompressed, with_compression_recovers_from_nan) {
  write_tiny_images(scratch_.path() + "/images.h5", 70);
  const Outcome outcome =
      run("/run", compressed("topk", {"data.shuffle=false", "train.on_nonfinite=skip", "train.steps=10"}));
  EXPECT_EQ(outcome.end.steps, 10);
  EXPECT_TRUE(std::isfinite(evaluated_loss(outcome)) && std::isfinite(outcome.last_loss));
}

std::vector<std::string> all_rules() {
  std::vector<std::string> names;
  for (const SyncRegistry::Row& row : synchronisers().rows()) names.emplace_back(row.name);
  return names;
}

std::string rule_name(const testing::TestParamInfo<std::string>& row) { return row.param; }

INSTANTIATE_TEST_SUITE_P(Table, EveryRule, testing::ValuesIn(all_rules()), rule_name);
INSTANTIATE_TEST_SUITE_P(Table, EveryRuleResumed, testing::ValuesIn(all_rules()), rule_name);
INSTANTIATE_TEST_SUITE_P(Table, EveryRuleCompressed, testing::ValuesIn(all_rules()), rule_name);
INSTANTIATE_TEST_SUITE_P(Table, EveryRuleRecompressed, testing::ValuesIn(all_rules()), rule_name);

}  // namespace
}  // namespace lockstep::trainer::sync_conformance_test
