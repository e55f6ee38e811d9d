// Whole runs with batch.balance. On the virtual clock, a microbatch takes the straggler ten times as long as
// the other ranks, whatever else the machine is doing.
#include "tests/support/virtual_clock.h"
#include "tests/trainer/external/branch_run.h"
#include "tests/trainer/saved_runs.h"

namespace lockstep::trainer::balanced_run_test {
namespace {

const Overrides kBalanced{"batch.balance=true",
                          "debug={straggler_rank: 0, straggler_factor: 10, step_ms: 1}"};

class BalancedRun : public SavedRuns {
 protected:
  Outcome balanced(const std::string& name, const Overrides& overrides, int ranks = 3) {
    Outcome outcome = run(name, ranks, base_ + kBalanced + overrides);
    EXPECT_TRUE(noted("load balancing: after step"));
    return outcome;
  }
  /// Compares the parameters, buffers, optimizer state and EMA with those of an unbalanced run.
  void expect_unchanged(const std::string& name, const Overrides& overrides, float tolerance = 1e-4f) {
    const Outcome even = run(name + " even", 3, base_ + overrides);
    EXPECT_TRUE(even.end.split.empty());
    EXPECT_NEAR(balanced(name, overrides).last_loss, even.last_loss, tolerance) << name;
    EXPECT_LT(distance(floats(name, ""), floats(name + " even", "")), tolerance) << name;
  }

  const VirtualClock clock_;
  const Overrides base_{"batch.global=24", "train.steps=24", "rate.peak=0.01",
                        "sync.delayed={warmup_steps: 2, predict: off}",
                        "sync.bounded_staleness={warmup_steps: 2, predict: off}"};
};

TEST_F(BalancedRun, masked_labels_give_the_same_training_under_gradient_rules) {
  for (const std::string rule : {"bulk", "delayed", "bounded_staleness"})
    expect_unchanged(rule, {"sync.name=" + rule, "data.ignore_label=2"});
  EXPECT_GT(distance(floats("bulk"), floats("delayed")), 1e-2);
}

TEST_F(BalancedRun, batch_norm_dropout_and_the_refitted_ema_are_unchanged) {
  expect_unchanged("r", {"model.name=cnn", "train.ema=0.9", "eval.every_steps=7"});
  EXPECT_FALSE(floats("r", "model/state/").empty());
}

TEST_F(BalancedRun, compression_changes_only_its_rounding) {
  expect_unchanged("r", {"compress.name=bf16", "compress.min_elements=0"}, 0.05f);
}

TEST_F(BalancedRun, replicas_are_weighted_by_their_samples) {
  const Overrides linear{"optimizer.sgd.momentum=0", "sync.period=1"};
  run("bulk", 1, base_ + linear);
  for (const std::string rule : {"local_sgd", "diloco", "hybrid"}) {
    balanced(rule,
             linear + Overrides{"sync.name=" + rule, "sync.diloco={rate: 1, momentum: 0}",
                                "sync.hybrid.staleness=0"},
             4);
    EXPECT_LT(distance(floats(rule), floats("bulk")), 1e-4) << rule;
  }
}

TEST_F(BalancedRun, every_rule_learns_and_a_resumed_run_keeps_its_split_and_model) {
  const float first_loss = run("first", 1, base_ + Overrides{"train.steps=1"}).last_loss;
  for (const Overrides& rule : branch::all_rules()) {
    const Overrides settings = rule + Overrides{"train.steps=25", "rate.peak=0.02"};  // within a period
    const Outcome outcome = balanced(rule[0], settings, 4);
    EXPECT_LT(outcome.last_loss, first_loss) << rule[0];
    const Outcome resumed = run(rule[0], 4, base_ + kBalanced + settings);
    EXPECT_EQ(resumed.end.split, outcome.end.split) << rule[0];
    EXPECT_EQ(resumed.end.parameter_hash, outcome.end.parameter_hash) << rule[0];
  }
}

TEST_F(BalancedRun, resumes_on_other_ranks_and_without_balancing) {
  balanced("r", {});
  run("r", 3, base_ + kBalanced + Overrides{"train.steps=26"});
  EXPECT_EQ(run("r", 2, base_ + kBalanced + Overrides{"train.steps=28"}).end.split,
            (std::vector<std::int64_t>{6, 6}));
  run("r", 2, base_ + Overrides{"train.steps=30"});
  run("whole", 1, base_ + Overrides{"train.steps=30"});
  EXPECT_LT(distance(floats("r"), floats("whole")), 1e-4);
}

TEST_F(BalancedRun, a_nan_is_attributed_to_the_rank_that_computed_it) {
  write_tiny_images(path("poisoned.h5"), 7);  // in the last microbatch of rank 0, until the split changes
  expect_unchanged("r",
                   {"data.files=" + path("poisoned.h5"), "data.shuffle=false", "train.on_nonfinite=skip"});
  EXPECT_TRUE(noted("skipped step 0: rank 0"));
  EXPECT_TRUE(noted(": rank 1: ") || noted(": rank 2: ")) << notes;
}

class BalancedModule : public branch::BranchRun {
  const VirtualClock clock_;
};

TEST_F(BalancedModule, counts_its_labels_in_forward_with_the_same_result) {
  for (const std::string rule : {"bulk", "bounded_staleness"}) {
    const Overrides base{"sync.name=" + rule, "train.steps=24"};
    run(rule + " even", 2, base);
    EXPECT_EQ(run(rule, 2, base + kBalanced).end.split, (std::vector<std::int64_t>{1, 7})) << rule;
    EXPECT_LT(branch::weight_distance(weights(rule), weights(rule + " even")), 1e-4) << rule;
  }
}

}  // namespace
}  // namespace lockstep::trainer::balanced_run_test
