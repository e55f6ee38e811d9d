// Predicted weights under the delayed rules. tests/torch/test_delayed.py compares them with PyTorch.
#include <gtest/gtest.h>

#include <string>

#include "tests/trainer/recorded_run.h"
#include "tests/trainer/sync/rule_runs.h"
#include "trainer/recipe/recipe.h"
#include "trainer/run/state_kinds.h"

namespace lockstep::trainer::weight_prediction_test {
namespace {

Overrides delayed(const Overrides& more) {
  Overrides all{"sync.name=delayed", "sync.delayed.warmup_steps=2",
                "model={name: mlp, mlp: {hidden: [9, 16]}}", "rate.peak=0.02"};
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

/// The own gradient of a single rank is the whole one, so the prediction is the next update.
TEST(WeightPrediction, on_one_rank_gives_bulk_training_one_step_later) {
  for (const std::string optimizer : {"sgd", "adamw", "lamb", "lars", "muon"}) {
    const auto weights = [&](const Overrides& more) {
      Overrides all = delayed({"optimizer.name=" + optimizer, "train.clip_norm=0.5", "batch.microbatch=4",
                               "optimizer.rates=['fc1.bias=0']", "train.steps=9"});
      all.insert(all.end(), more.begin(), more.end());
      return train_once("images", all, 1).parameters;
    };
    const auto bulk = weights({"sync.name=bulk", "train.steps=8"});
    EXPECT_EQ(weights({}), bulk) << optimizer;
    EXPECT_NE(weights({"sync.delayed.predict=off"}), bulk) << optimizer;
  }
}

TEST(WeightPrediction, resumes_exactly_from_either_source_and_with_a_longer_delay) {
  for (const char* source : {"optimizer.shard=false", "optimizer.shard=true", "compress.name=int4"})
    expect_exact_resume(
        delayed({source, "sync.delayed.steps=3", "compress.min_elements=16", "train.steps=16"}), 6, 3);
  expect_exact_resume({"sync.name=delayed", "sync.delayed={steps: 2, warmup_steps: 1}", "train.steps=12"}, 4);
}

TEST(WeightPrediction, resumed_run_stays_without_it_unless_it_is_turned_on) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.file("images.h5"));
  const auto resumed = [&](const std::string& setting) {
    const std::string run = scratch.file(setting);
    static_cast<void>(run_part(scratch.path(), run, delayed({"sync.delayed.predict=off"}), 0, false));
    return hashes_of(run_part(scratch.path(), run,
                              delayed({"train.steps=12", "sync.delayed.predict=" + setting}), 0, true));
  };
  const Hashes unpredicted = resumed("off");
  EXPECT_EQ(resumed("auto"), unpredicted);
  EXPECT_NE(resumed("on"), unpredicted);
}

/// A rescue checkpoint of such a release has no state of the rule at all.
TEST(WeightPrediction, is_off_after_a_checkpoint_of_an_earlier_release_with_the_same_rule) {
  for (const std::string rule : {"delayed", "bulk"}) {
    StateMap shared;
    StateWriter writer(shared);
    save_kinds(writer, {{"sync", rule, 2}});
    add_missing_prediction(shared, {.name = "delayed", .traits = {.delay = 1}});
    EXPECT_EQ(StateReader(shared).has("sync/predicts"), rule == "delayed");
  }
}

TEST(WeightPrediction, log_says_what_it_predicts_from) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.file("images.h5"));
  for (const auto& [setting, words] : {std::pair{"sync.delayed.predict=on", "from its own gradient"},
                                       {"sync.delayed.predict=off", "weights are not predicted"},
                                       {"optimizer.shard=true", "only a shard"},
                                       {"train.reproducible=true", "because reproducible mode"},
                                       {"compress.name=dgc", "applies the momentum"}}) {
    Recorded record;
    static_cast<void>(run_recorded(scratch.path(), delayed({setting, "compress.min_elements=16"}), 2,
                                   {.run_directory = scratch.path()}, record));
    EXPECT_TRUE(record.noted(words)) << setting;
  }
}

TEST(WeightPrediction, dry_run_counts_its_arrays) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.file("images.h5"));
  for (const auto& [setting, words] :
       {std::pair{"sync.delayed.steps=1", "(2 arrays); the prediction repeats"},
        {"sync.delayed.steps=3", "(7 arrays)"},
        {"sync.delayed={steps: 3, predict: off}", "(3 arrays)\n"}}) {
    const std::string plan =
        describe_plan(tiny_config(scratch.path(), "images", delayed({setting})), 2, true);
    EXPECT_NE(plan.find(words), std::string::npos) << plan;
  }
}

}  // namespace
}  // namespace lockstep::trainer::weight_prediction_test
