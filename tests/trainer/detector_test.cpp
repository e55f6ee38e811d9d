// Training a detector on partly labelled frames: rank counts, resume, pseudo-labels and what is learned.
#include "data/hdf5/hdf5_file.h"
#include "data/schema/boxes/labelled_share.h"
#include "tests/support/refusal.h"
#include "tests/trainer/saved_runs.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/setup/resume_policy.h"

namespace lockstep::trainer::detector_test {
namespace {

constexpr std::int64_t kFrames = 24, kHeight = 11, kWidth = 14;

class DetectorRuns : public SavedRuns {
 protected:
  /// Each frame has one bright or dark rectangle, of class 0 or 1.
  DetectorRuns() {
    std::vector<float> images(kFrames * kHeight * kWidth);
    std::vector<std::int32_t> boxes;
    for (std::int32_t n = 0; n < kFrames; ++n) {
      const std::int32_t top = n * 3 % 7, left = n * 5 % 9;
      boxes.insert(boxes.end(), {-1, -1, -1, -1, -1, top, left, top + 4, left + 5, n % 2});
      for (std::int32_t y = top; y < top + 4; ++y)
        std::fill_n(images.begin() + (n * kHeight + y) * kWidth + left, 5, n % 2 == 0 ? 1.0F : -1.0F);
    }
    auto file = data::Hdf5File::create(path("boxes.h5"));
    file.make_dataset("/images", Dtype::f32, Shape{kFrames, 1, kHeight, kWidth})
        .write_rows(0, kFrames, flat(std::span(images)));
    file.make_dataset("/boxes", Dtype::i32, Shape{kFrames, 2, 5})
        .write_rows(0, kFrames, flat(std::span(boxes)));
    file.flush();
  }

  const Overrides detector_{
      "data.files=" + path("boxes.h5"),
      "model={name: detector, detector: {channels: [4, 4], blocks: [0], top_down: 0, anchor: 4}}",
      "loss=detection",
      "batch={global: 6, microbatch: 2}",
      "optimizer=sgd",
      "rate.peak=0.01",
      "train={steps: 8, ema: 0.5}"};
  /// In the stored order, the third step of an epoch is partly labelled and the fourth not at all.
  const Overrides semi_supervised_ =
      detector_ + Overrides{"data={labelled_count: 15, shuffle: false}",
                            "loss.detection={reconstruction: 2, pseudo_weight: 0.5, pseudo_start: 3, "
                            "pseudo_threshold: 0.005}"};
};

// Average precision was 0.90 to 1.00 over 40 seeds. Over 10 seeds, broken detectors reached 0.30 to 0.46
// without the box loss, 0.11 to 0.24 with swapped classes, and 0.01 to 0.08 with boxes that are 3 pixels off.
// With the 4 channels of the other tests and 150 steps, a working one fell to 0.66.
TEST_F(DetectorRuns, learn_to_find_the_boxes) {
  constexpr double kLeastPrecision = 0.7;
  const auto precision = [&](const std::string& name, const Overrides& change) {
    const Overrides learner{"model.detector.channels=[8, 8]",
                            "batch.microbatch=6",
                            "optimizer=adamw",
                            "rate.peak=0.03",
                            "rate_shape=cosine",
                            "train.steps=200"};
    const auto [metric, value] = run(name, 1, detector_ + learner + change).evaluation.values.front();
    EXPECT_EQ(metric, "average_precision");
    return value;
  };
  EXPECT_GT(precision("working", {}), kLeastPrecision);
  EXPECT_LT(precision("no_box_loss", {"loss.detection.box_weight=1e-9"}), kLeastPrecision);
}

TEST_F(DetectorRuns, the_loss_and_the_model_decide_whether_the_target_is_boxes) {
  const auto has_boxes = [&](const Overrides& overrides) {
    return data::box_tensor(*open_dataset(config(overrides))) >= 0;
  };
  const Overrides torch{"data.files=" + path("boxes.h5"), "model={name: torch, torch: {file: model.py}}",
                        "data.target=boxes"};
  EXPECT_TRUE(has_boxes(torch + Overrides{"data.boxes=on"}));
  EXPECT_FALSE(has_boxes(torch + Overrides{"data.ignore_label=-1"}));
  EXPECT_TRUE(has_boxes(detector_ + Overrides{"data.lead=1"}));
}

TEST(InputTransform, must_fit_at_resume) {
  EXPECT_EQ(resume_policy("data.input_transform").name, "must fit");
}

TEST_F(DetectorRuns, do_not_depend_on_ranks_and_microbatches) {
  const Overrides base = semi_supervised_ + Overrides{"model.detector.norm=none"};
  const Outcome whole = run("whole", 1, base + Overrides{"batch.microbatch=6"});
  EXPECT_EQ(whole.evaluation.values.front().first, "average_precision");
  for (const int ranks : {2, 5}) {
    const std::string name = std::to_string(ranks);
    EXPECT_NEAR(run(name, ranks, base + Overrides{"batch.microbatch=1"}).last_loss, whole.last_loss, 1e-5);
    EXPECT_LT(distance(floats(name), floats("whole")), 1e-5) << name;
  }
  for (const std::string change : {"reconstruction=0", "pseudo_weight=0", "pseudo_threshold=0.9"}) {
    run(change, 1, base + Overrides{"loss.detection." + change});
    EXPECT_GT(distance(floats(change), floats("whole")), 1e-4) << change;
  }
}

TEST_F(DetectorRuns, synchronised_norm_gives_the_teacher_the_whole_batch) {
  const Overrides base = semi_supervised_ + Overrides{"model.detector.synchronised_norm=true"};
  run("one", 1, base + Overrides{"batch.microbatch=6"});
  run("three", 3, base);
  EXPECT_LT(distance(floats("three"), floats("one")), 1e-4);
}

TEST_F(DetectorRuns, pseudo_labels_begin_at_their_step_and_come_from_the_ema) {
  const auto weights = [&](const std::string& change) {
    run(change, 1, semi_supervised_ + Overrides{"train.steps=4", change});
    return floats(change);
  };
  const std::vector<float> without = weights("loss.detection.pseudo_weight=0");
  EXPECT_EQ(weights("loss.detection.pseudo_start=4"), without);
  EXPECT_NE(weights("train.ema=0.5"), without);
  EXPECT_NE(weights("train.ema=0.9"), floats("train.ema=0.5"));
  EXPECT_FALSE(noted("pseudo_weight has no effect"));
  weights("data.labelled_count=24");
  EXPECT_TRUE(noted("pseudo_weight has no effect"));
  expect_error(Fault::config, {"pseudo_weight", "train.ema is 0"}, [&] { weights("train.ema=0"); });
}

TEST_F(DetectorRuns, resume_and_activation_checkpointing_change_no_bit) {
  for (const std::string rule : {"bulk", "local_sgd", "delayed"}) {
    const Overrides base = semi_supervised_ + Overrides{"sync.name=" + rule, "rate_shape=constant"};
    const Hashes whole = hashes_of(run(rule, 3, base));
    run(rule + "_parts", 3, base + Overrides{"train.steps=5"});
    EXPECT_EQ(hashes_of(run(rule + "_parts", 3, base + Overrides{"model.recompute=blocks"})), whole) << rule;
  }
}

}  // namespace
}  // namespace lockstep::trainer::detector_test
