// Where some labels do not count, a step is that of the whole batch however it is split.
#include "data/hdf5/hdf5_file.h"
#include "models/ops/kernel.h"
#include "tests/support/refusal.h"
#include "tests/trainer/saved_runs.h"
#include "trainer/builtin/data_sets.h"

namespace lockstep::trainer::masked_loss_test {
namespace {

class MaskedLoss : public SavedRuns {
 protected:
  /// 16 blank 4 x 4 images whose targets alternate between `even` and `odd`, for a model that is a bias.
  template <class T>
  Overrides blank_images(const std::string& name, const Shape& shape, const std::vector<T>& even,
                         const std::vector<T>& odd) {
    std::vector<float> images(256);
    std::vector<T> targets;
    for (int i = 0; i < 8; ++i)
      for (const auto* sample : {&even, &odd}) targets.insert(targets.end(), sample->begin(), sample->end());
    auto file = data::Hdf5File::create(path("blank.h5"));
    file.make_dataset("/input", Dtype::f32, Shape{16, 1, 4, 4}).write_rows(0, 16, flat(std::span(images)));
    file.make_dataset("/" + name, dtype_of<T>, shape).write_rows(0, 16, flat(std::span(targets)));
    file.flush();
    return {"data.files=" + path("blank.h5"), "data.shuffle=false", "model.layers.list=[conv kernel=1]",
            "batch.global=2", "batch.microbatch=1"};
  }

  const Overrides masked_{"data.ignore_label=2", "batch.global=12"};
};

TEST_F(MaskedLoss, one_label_among_seventeen_is_learned_with_that_probability) {
  std::vector<std::int32_t> sparse(16, -100);  // ignored by default: no setting announces it
  sparse[0] = 1;
  const Overrides blank = blank_images("mask", Shape{16, 4, 4}, std::vector<std::int32_t>(16), sparse);
  for (const int ranks : {1, 2}) {
    const std::string name = std::to_string(ranks);
    const Outcome outcome = run(name, ranks, blank + Overrides{"train.steps=150", "rate.peak=0.3"});
    const std::vector<float> bias = floats(name, "model/values/0.bias");
    EXPECT_NEAR(1 / (1 + std::exp(bias[0] - bias[1])), 1.0 / 17, 1e-3);  // a mean of means gives 1/2
    EXPECT_NEAR(outcome.last_loss, (std::log(17.0) + 16 * std::log(17.0 / 16)) / 17, 1e-4);
  }
}

TEST_F(MaskedLoss, class_weights_hold_over_the_global_batch) {
  std::vector<std::int32_t> rare(16);
  rare[0] = 1;
  const Overrides blank =
      blank_images("mask", Shape{16, 4, 4}, std::vector<std::int32_t>(16), rare) +
      Overrides{"loss.softmax_cross_entropy.class_weights=[1, 93]", "train.steps=150", "rate.peak=0.3"};
  const double entropy = -0.75 * std::log(0.75) - 0.25 * std::log(0.25);
  for (const int ranks : {1, 2}) {
    const std::string name = std::to_string(ranks);
    const Outcome outcome = run(name, ranks, blank);
    const std::vector<float> bias = floats(name, "model/values/0.bias");
    EXPECT_NEAR(1 / (1 + std::exp(bias[0] - bias[1])), 93.0 / (93 + 31), 1e-3);  // a mean of means gives 0.43
    EXPECT_NEAR(outcome.last_loss, entropy, 1e-4);
    EXPECT_NEAR(outcome.evaluation.values.back().second, entropy, 1e-4);
  }
}

TEST_F(MaskedLoss, class_weights_do_not_depend_on_ranks_and_microbatches) {
  for (const std::string weights : {"[1, 0, 2.5]", "[0.3, 7, 1]"}) {
    const Overrides base{"batch.global=12", "loss.softmax_cross_entropy.class_weights=" + weights};
    const Outcome whole = run(weights, 1, base + Overrides{"batch.microbatch=12"});
    for (const int ranks : {3, 5}) {
      const std::string name = weights + std::to_string(ranks);
      EXPECT_NEAR(run(name, ranks, base + Overrides{"batch.microbatch=1"}).last_loss, whole.last_loss, 1e-5);
      EXPECT_LT(distance(floats(name), floats(weights)), 1e-4) << name;
    }
  }
  EXPECT_GT(distance(floats("[1, 0, 2.5]"), floats("[0.3, 7, 1]")), 1e-2);
}

TEST_F(MaskedLoss, independent_labels_are_learned_with_their_frequency) {
  const auto labels = [this](std::uint8_t present) {
    std::vector<std::uint8_t> half(16);
    std::fill_n(half.begin(), 8, present);
    return blank_images("mask", Shape{16, 1, 4, 4}, std::vector<std::uint8_t>(16), half) +
           Overrides{"loss=binary_cross_entropy", "train.steps=150", "rate.peak=0.5"};
  };
  const Outcome outcome = run("labels", 2, labels(1));
  EXPECT_NEAR(1 / (1 + std::exp(-floats("labels", "model/values/0.bias")[0])), 0.25, 1e-3);
  EXPECT_EQ(outcome.evaluation.values.front(), (std::pair<std::string, double>("auroc", 0.5)));
  expect_error(Fault::data, {"from 0 to 1", "sample 1 has 2"}, [&] { run("classes", 1, labels(2)); });
}

TEST_F(MaskedLoss, fields_without_any_target_do_not_count) {
  const Overrides blank =
      blank_images("target", Shape{16, 1, 4, 4}, std::vector<float>(16, 3), std::vector<float>(16, NAN)) +
      Overrides{"loss=mse", "data.missing=mask"};
  for (const std::string_view device : models::backend_names()) {
    if (device == "cuda" || (device == "cpu" && !LOCKSTEP_TEST_CPU)) continue;
    const std::string name(device);
    const Outcome whole = run(name + " whole", 1, blank + Overrides{"batch.microbatch=2", "device=" + name});
    EXPECT_NEAR(run(name, 2, blank + Overrides{"device=" + name}).last_loss, whole.last_loss, 1e-5);
    EXPECT_LT(distance(floats(name), floats(name + " whole")), 1e-5);
  }
}

TEST_F(MaskedLoss, ranks_and_microbatches_do_not_change_the_training) {
  for (const std::string rule : {"bulk", "delayed", "bounded_staleness"}) {
    const Overrides base =
        masked_ + Overrides{"sync.name=" + rule, "sync.delayed={warmup_steps: 1, predict: off}",
                            "sync.bounded_staleness={warmup_steps: 1, predict: off}", "train.clip_norm=0.5"};
    const Outcome whole = run(rule, 1, base + Overrides{"batch.microbatch=12"});
    for (const auto& [ranks, microbatch] : {std::pair{1, 1}, {3, 4}, {4, 2}, {5, 1}}) {
      const std::string name = rule + std::to_string(ranks);
      const Outcome split =
          run(name, ranks, base + Overrides{"batch.microbatch=" + std::to_string(microbatch)});
      EXPECT_NEAR(split.last_loss, whole.last_loss, 1e-5) << name;
      EXPECT_LT(distance(floats(name), floats(rule)), 1e-5) << name;
    }
  }
  run("unmasked", 1, {"batch.global=12", "train.clip_norm=0.5"});
  EXPECT_GT(distance(floats("unmasked"), floats("bulk")), 1e-2);
}

TEST_F(MaskedLoss, local_rules_count_the_labels_of_a_replica) {
  for (const auto& [rule, ranks] : {std::pair<std::string, int>{"local_sgd", 2}, {"hybrid", 4}}) {
    const Overrides base = masked_ + Overrides{"sync.name=" + rule, "sync.period=2"};
    run(rule, 2, base + Overrides{"batch.microbatch=6"});
    run(rule + " split", ranks, base + Overrides{"batch.microbatch=1"});
    EXPECT_LT(distance(floats(rule + " split"), floats(rule)), 1e-5) << rule;
  }
  const Overrides first = masked_ + Overrides{"train.steps=1", "sync.period=1"};
  EXPECT_NEAR(run("local", 6, first + Overrides{"sync.name=local_sgd"}).last_loss,
              run("bulk", 1, first).last_loss, 1e-6);
}

TEST_F(MaskedLoss, reproducible_mode_has_the_same_bits_on_any_ranks) {
  const Overrides base{"data.ignore_label=2", "train.reproducible=true"};
  const Hashes one = hashes_of(run("1", 1, base));
  for (const int ranks : {2, 4, 8}) EXPECT_EQ(hashes_of(run(std::to_string(ranks), ranks, base)), one);
}

TEST_F(MaskedLoss, counting_ahead_survives_skipped_steps) {
  write_tiny_images(path("poisoned.h5"), 30);
  const Overrides base = masked_ + Overrides{"data.files=" + path("poisoned.h5"),
                                             "data.shuffle=false",
                                             "train.on_nonfinite=skip",
                                             "train.steps=18",
                                             "sync.name=bounded_staleness",
                                             "sync.bounded_staleness={warmup_steps: 0, predict: off}",
                                             "optimizer=adamw",
                                             "rate.peak=0.001"};
  run("whole", 1, base + Overrides{"batch.microbatch=12"});
  run("split", 3, base);
  EXPECT_TRUE(noted("skipped step"));
  EXPECT_LT(distance(floats("split"), floats("whole")), 1e-4);
}

TEST_F(MaskedLoss, labels_are_not_counted_where_all_count) {
  write_tiny_tokens(path("tokens.h5"));
  for (const char* kind : {"images", "tokens"}) {
    const Config plain = tiny_config(path(""), kind), ignoring = tiny_config(path(""), kind, masked_);
    EXPECT_FALSE(may_mask(plain, *open_dataset(plain))) << kind;
    EXPECT_TRUE(may_mask(ignoring, *open_dataset(ignoring))) << kind;
  }
}

}  // namespace
}  // namespace lockstep::trainer::masked_loss_test
