// The trainer with a hand-written Module and DataSource. The layering test checks that this file includes no
// graph or HDF5 header, not even indirectly.

#include "tests/support/refusal.h"
#include "tests/trainer/custom/custom_run.h"

namespace lockstep::trainer::module_test {

namespace {

class CustomModule : public CustomRun {
 protected:
  void vary(const std::function<void(models::ModuleSpec&)>& change) {
    module_ = [change](const models::ModuleOptions& options) {
      auto made = std::make_unique<TwoHeads>(options);
      change(made->description);
      return made;
    };
  }
};

TEST_F(CustomModule, matches_pytorch_however_the_batch_is_split) {
  expect_pytorch(run("whole", 1, {"batch.microbatch=48"}));
  expect_pytorch(run("single", 2, {"batch.microbatch=1"}));
  for (const int ranks : {1, 3, 5}) expect_pytorch(run(std::to_string(ranks), ranks));
  vary([](models::ModuleSpec& spec) { spec.heads[1].weight = 1; });
  EXPECT_GT(std::abs(result(run("heavier", 3), "kind/loss") - 0.6993850), 1e-2);
}

TEST_F(CustomModule, trains_on_three_ranks_with_compression_and_resumes_exactly) {
  training_ = TwoInputs(101);
  const auto settings = [](const std::string& compressor) {
    return std::vector<std::string>{"compress.name=" + compressor, "compress.min_elements=0",
                                    "batch.global=24", "rate.peak=0.05", "train.steps=30"};
  };
  const double untrained = result(run("untrained", 1, {kNoUpdate, "train.steps=1"}), "loss");
  const Outcome exact = run("none", 3, settings("none"));
  for (const std::string compressor : {"int8", "ef_sign", "topk"}) {
    const Outcome straight = run(compressor, 3, settings(compressor));
    const Outcome early = run(compressor + " resumed", 3, settings(compressor), 7);
    EXPECT_EQ(early.exit_code, 75);
    EXPECT_TRUE(early.end.steps > 0 && early.end.steps < 30);
    const Outcome resumed = run(compressor + " resumed", 3, settings(compressor));
    EXPECT_EQ(resumed.end.parameter_hash, straight.end.parameter_hash) << compressor;
    EXPECT_EQ(resumed.evaluation.values, straight.evaluation.values) << compressor;
    EXPECT_NE(straight.end.parameter_hash, exact.end.parameter_hash) << compressor;
    EXPECT_LT(result(straight, "loss"), untrained) << compressor;
  }
}

TEST_F(CustomModule, resumes_from_its_checkpoint_instead_of_starting_again) {
  const Outcome first = run("run", 3, {"train.steps=4"});
  EXPECT_EQ(run("run", 3, {kNoUpdate}).end.parameter_hash, first.end.parameter_hash);
}

TEST_F(CustomModule, resumes_exactly_with_other_features) {
  for (const std::string feature : {"sync.name=local_sgd", "sync.name=delayed", "optimizer.shard=true",
                                    "train.ema=0.9", "optimizer.name=adamw", "optimizer.rates=['a.*=0']"}) {
    run(feature + " resumed", 3, {feature, "train.steps=3"});
    EXPECT_EQ(run(feature + " resumed", 3, {feature}).evaluation.values,
              run(feature, 3, {feature}).evaluation.values)
        << feature;
  }
}

TEST_F(CustomModule, reproducible_mode_gives_the_same_bits_on_any_ranks) {
  const auto hash = [&](int ranks) {
    return run(std::to_string(ranks), ranks, {"train.reproducible=true", "batch.global=16"})
        .end.parameter_hash;
  };
  const std::uint64_t alone = hash(1);
  for (const int ranks : {2, 4}) EXPECT_EQ(hash(ranks), alone);
}

TEST_F(CustomModule, evaluates_each_sample_once_even_if_a_head_has_no_labels) {
  evaluation_ = TwoInputs(101);
  const Outcome one = run("1", 1), three = run("3", 3);
  EXPECT_EQ(result(three, "kind/samples"), 80);
  EXPECT_NEAR(result(three, "size/loss"), result(one, "size/loss"), 1e-6);
  EXPECT_EQ(three.evaluation.confusion.size(), 9U);
  evaluation_ = TwoInputs(1);  // both targets are masked
  EXPECT_TRUE(std::isnan(result(run("masked", 3), "size/loss")));
}

TEST_F(CustomModule, a_head_of_weight_zero_is_only_evaluated) {
  vary([](models::ModuleSpec& spec) { spec.heads[1].weight = 0; });
  const Outcome outcome = run("zero", 2);
  EXPECT_EQ(result(outcome, "loss"), result(outcome, "kind/loss"));
  EXPECT_GT(result(outcome, "size/loss"), 0.3);
  EXPECT_EQ(run("frozen", 2, {"optimizer.rates=['size.*=0']"}).end.parameter_hash,
            outcome.end.parameter_hash);
}

TEST_F(CustomModule, starts_from_weights_and_stops_at_a_target) {
  const Outcome trained = run("trained", 2);
  EXPECT_EQ(run("loaded", 3, {"init.weights=" + scratch_.file("trained"), kNoUpdate}).end.parameter_hash,
            trained.end.parameter_hash);
  EXPECT_EQ(
      run("target", 2, {"train.steps=50", "eval.every_steps=10", "train.until.accuracy=0.75"}).end.steps, 10);
}

TEST_F(CustomModule, mistakes_are_reported_before_training) {
  const auto rejects = [&](const std::string& words, const std::vector<std::string>& overrides = {},
                           Fault fault = Fault::config) {
    expect_error(fault, {words}, [&] { run("wrong", 1, overrides); });
    EXPECT_TRUE(!std::filesystem::exists(scratch_.file("wrong/checkpoints"))) << words;
  };
  rejects("data.files", {"data.files=a.h5"});
  rejects("test-time augmentation", {"eval.views=2"});
  rejects("train.until.iou", {"train.until.iou=0.5", "eval.every_steps=2"});
  rejects("metric 'rmse'", {"metric.name=rmse"});
  vary([](models::ModuleSpec& spec) { spec.heads[1].target = "price"; });
  rejects("no tensor 'price'");
  vary([](models::ModuleSpec& spec) { spec.heads[0].output = {4, 2}; });
  rejects("output shape");
  vary([](models::ModuleSpec& spec) { spec.heads[0].output = {4, 3, 1}; });  // the layout of sequences
  rejects("output shape");
  vary([](models::ModuleSpec& spec) { spec.heads[1].name = "kind"; });
  rejects("several heads");
  vary([](models::ModuleSpec& spec) { spec.heads.clear(); });
  rejects("no head");
  module_ = [](const models::ModuleOptions&) { return std::make_unique<TwoHeads>(models::ModuleOptions{}); };
  rejects("trains 'a.weight'", {"optimizer.rates=['a.*=0']"});
  evaluation_ = TwoInputs(48, 4);
  rejects("4 classes", {}, Fault::data);
  evaluation_ = TwoInputs(0);
  rejects("no samples", {}, Fault::data);
}

}  // namespace

}  // namespace lockstep::trainer::module_test
