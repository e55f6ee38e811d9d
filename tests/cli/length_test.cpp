// How long `lockstep train` trains: as the recipe says, for a trial, or until it gets no better.
#include <filesystem>

#include "tests/cli/program_test.h"

namespace lockstep::cli::length_test {
namespace {

class Length : public ProgramTest {
 protected:
  /// An evaluation of this model changes only with its weights.
  Length() { write_images("c.yaml", "{name: mlp, mlp: {hidden: [8]}}"); }
  std::string train(const std::string& words) const {
    return run("$L train " + file("c.yaml") + " " + words);
  }
};

TEST_F(Length, steps_try_a_recipe_with_warm_up_and_evaluation_to_match) {
  const std::string output = train("--steps 3 --set rate.warmup_steps=200 --run-dir " + file("run"));
  EXPECT_EQ(json_of(file("run/summary.json")).at("steps"), 3);
  EXPECT_PRED2(holds, output, "samples 14")
      << "3 microbatches of 4, and a partial one like the last of 22 samples";
  EXPECT_FALSE(holds(output, "warmup_steps")) << output;
  expect_refused(shell("$L train " + file("c.yaml") + " --steps 0"), 2, {"--steps"});
}

TEST_F(Length, summary_names_the_recipe_and_marks_what_was_not_set) {
  const std::string chosen = train("--run-dir " + file("a"));
  EXPECT_PRED2(holds, chosen, "recipe   optimizer sgd (chosen by Lockstep) with lr ");
  EXPECT_PRED2(holds, chosen, "; loss softmax_cross_entropy (chosen by Lockstep)\n");
  EXPECT_PRED2(holds, chosen,
               "evaluate test (chosen by Lockstep); best checkpoint by accuracy=max (chosen by Lockstep)\n");
  const std::string set = train(
      "--set optimizer=adamw --set rate.peak=0.01 --set rate_shape=cosine --set loss=softmax_cross_entropy "
      "--set eval.split=test --set eval.best=loss --run-dir " +
      file("b"));
  EXPECT_PRED2(holds, set,
               "recipe   optimizer adamw with lr 0.01; schedule cosine; loss softmax_cross_entropy\n");
  EXPECT_PRED2(holds, set, "evaluate test; best checkpoint by loss=min\n");
}

TEST_F(Length, evaluation_interval_in_epochs) {
  train("--set train.steps=20 --set eval.every_epochs=1.5 --run-dir " + file("run"));
  std::vector<int> steps;
  for (const Json& line : lines_of(file("run/metrics.jsonl")))
    if (line.at("event") == "evaluation") steps.push_back(line.at("step"));
  EXPECT_EQ(steps, (std::vector{9, 18, 20}));
  expect_refused(shell("$L train " + file("c.yaml") + " --set eval.every_epochs=1 --set eval.every_steps=2"),
                 2, {"both set"});
}

TEST_F(Length, run_without_evaluation_needs_no_split_for_it) {
  const std::string none = "--set eval.split=none --set eval.files=missing.h5 --run-dir " + file("run");
  train(none + " --dry-run");
  EXPECT_PRED2(holds, train(none), "evaluate never");
  EXPECT_TRUE(json_of(file("run/summary.json")).at("eval").empty());
  EXPECT_FALSE(std::filesystem::exists(file("run/checkpoints/best")));
  run("$L report " + file("run") + " --output " + file("report.html"));
  expect_refused(shell("$L eval " + file("run")), 2, {"--set eval.split="});
  EXPECT_PRED2(holds, run("$L eval " + file("run") + " --set eval.split=test --set 'eval.files=[]'"),
               "samples 22");
  for (const char* setting :
       {"train.patience=2", "train.until.loss=1", "rate_shape=plateau", "eval.best=loss"})
    expect_refused(shell("$L train " + file("c.yaml") + " " + none + " --set " + setting), 2,
                   {"eval.split is none"});
}

TEST_F(Length, larger_batch_leaves_epochs_out_and_a_resumed_run_says_how_to_see_them) {
  const std::string there = " --run-dir " + file("run"), larger = "--resume --set batch.global=32";
  train("--set train.steps=0 --set train.epochs=2" + there);  // 12 steps of 16 samples
  const std::string three = train(larger + " --set train.steps=0 --set train.epochs=3" + there);
  EXPECT_PRED2(holds, three, "192 of 288 samples");
  EXPECT_PRED2(holds, three, "done after 12 steps: nothing to do");
  ASSERT_PRED2(holds, three, "--set train.epochs=0 --set train.steps=15");
  train(larger + " --set train.epochs=0 --set train.steps=15" + there);
  EXPECT_EQ(json_of(file("run/summary.json")).at("samples"), 288);
  std::vector<std::int64_t> seen;
  for (const Json& line : lines_of(file("run/metrics.jsonl")))
    if (line.at("event") == "step") seen.push_back(line.at("samples"));
  EXPECT_EQ(seen.back(), 288);
  const std::string all = train(larger + " --set train.steps=0 --set train.epochs=3" + there);
  EXPECT_PRED2(holds, all, "done after 15 steps: nothing to do");
  EXPECT_FALSE(holds(all, "of 288 samples")) << all;
}

TEST_F(Length, patience_ends_a_training_that_gets_no_better) {
  // A rate of nothing: the first evaluation stays the best.
  const std::string words = "--set rate.peak=1e-30 --set train.steps=12 --set eval.every_steps=2 --run-dir ";
  train(words + file("patient"));
  EXPECT_EQ(json_of(file("patient/summary.json")).at("steps"), 12);
  EXPECT_PRED2(holds, train(words + file("run") + " --set train.patience=2"), "no improvement since step 2");
  EXPECT_EQ(json_of(file("run/summary.json")).at("steps"), 6);
  train(words + file("run") + " --set train.patience=2 --resume");
  EXPECT_EQ(json_of(file("run/summary.json")).at("steps"), 6);
  expect_refused(shell("$L train " + file("c.yaml") + " --set train.patience=2"), 2,
                 {"train.patience", "eval.every_steps"});
}

TEST_F(Length, target_ends_a_training_and_a_resumed_one_says_so) {
  const std::string words =
      "--set eval.every_steps=2 --set 'train.until={loss: 100}' --run-dir " + file("run");
  EXPECT_PRED2(holds, train(words), "target   loss 100 reached in ");
  const Json target = json_of(file("run/summary.json")).at("target");
  EXPECT_EQ(target.at("step"), 2);
  double parts = 0;
  for (const auto& [name, seconds] : target.at("parts").items()) parts += seconds.get<double>();
  EXPECT_NEAR(parts, target.at("seconds").get<double>(), 1e-9);
  EXPECT_PRED2(holds, train(words + " --resume"), "done after 2 steps and reached loss 100");
  EXPECT_FALSE(holds(train(words + " --set train.until.loss=1e-9 --resume"), "nothing to do"));
  EXPECT_EQ(json_of(file("run/summary.json")).at("steps"), 6);
}

}  // namespace
}  // namespace lockstep::cli::length_test
