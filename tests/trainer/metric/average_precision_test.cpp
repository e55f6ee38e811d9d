// Non-maximum suppression, and average precision compared with pycocotools.
#include "trainer/metric/average_precision.h"

#include <gtest/gtest.h>

#include <cmath>
#include <map>
#include <random>

#include "trainer/metric/metric.h"

namespace lockstep::trainer::average_precision_test {
namespace {

using data::LabelledBox;
using Results = std::vector<std::pair<std::string, double>>;

constexpr std::int64_t kClasses = 4, kRows = 6, kCandidates = 420;

struct Image {
  std::vector<LabelledBox> truth;
  std::vector<Detection> detections;
};

/// Many scores are equal, the last class has no box, and image 5 has over 100 detections per class.
std::vector<Image> generated_images() {
  std::minstd_rand random(1);
  const auto below = [&](unsigned limit) { return static_cast<float>(random() % limit); };
  const auto box = [&] {
    const float y = below(40), x = below(40), height = 4 + below(12), width = 4 + below(12);
    return LabelledBox{y, x, y + height, x + width, static_cast<std::int32_t>(below(3))};
  };
  std::vector<Image> images(37);
  for (Image& image : images) {
    for (auto boxes = random() % 7; boxes > 0; --boxes) {
      image.truth.push_back(box());
      for (auto copies = random() % 3; copies > 0; --copies) {
        LabelledBox moved = image.truth.back();
        moved.ymin += below(3);
        moved.xmax += below(3);
        image.detections.push_back({moved, (4 + below(12)) / 16});
      }
    }
    for (auto others = &image == &images[5] ? 400 : random() % 4; others > 0; --others)
      image.detections.push_back({box(), (1 + below(10)) / 16});
  }
  return images;
}

Options settings_with(const std::string& thresholds) {
  return Options::of(metrics().row("average_precision").settings, {{"iou", thresholds}});
}

std::vector<float> prediction_of(const std::vector<Detection>& detections) {
  constexpr auto kEach = static_cast<std::size_t>(kCandidates);
  std::vector<float> prediction((4 + kClasses) * kEach);
  for (std::size_t i = 0; i < detections.size(); ++i) {
    const auto& [box, score] = detections[i];
    for (std::size_t row = 0; const float value : {box.ymin, box.xmin, box.ymax, box.xmax})
      prediction[row++ * kEach + i] = value;
    prediction[(4 + static_cast<std::size_t>(box.label)) * kEach + i] = score;
  }
  return prediction;
}

/// Evaluates consecutive parts as ranks do. Each microbatch has an image, an unlabelled one and a padded row.
Results evaluate_on(std::size_t ranks, const std::vector<Image>& images) {
  const Judged samples{.classes = kClasses, .target = Shape{kRows, 5}, .boxes = true};
  const auto make = [&] { return make_metric("average_precision", settings_with("[0.5, 0.75]"), samples); };
  std::vector<double> sums = make()->sums();
  std::string records;
  for (std::size_t rank = 0; rank < ranks; ++rank) {
    const auto metric = make();
    for (std::size_t i = rank * images.size() / ranks; i < (rank + 1) * images.size() / ranks; ++i) {
      std::vector<float> targets(3 * kRows * 5), predictions;
      const std::vector<float> own = prediction_of(images[i].detections), losses{2, 100, 100};
      for (std::size_t row = 0; row < 3; ++row) {
        data::write_boxes(images[i].truth, std::span(targets).subspan(row * kRows * 5, kRows * 5));
        predictions.insert(predictions.end(), own.begin(), own.end());
      }
      data::mark_unlabelled(std::span(targets).subspan(kRows * 5, kRows * 5));
      metric->add({.prediction = predictions,
                   .losses = losses,
                   .target = targets.data(),
                   .prediction_shape = Shape{3, 4 + kClasses, kCandidates},
                   .target_shape = Shape{3, kRows, 5},
                   .rows = 2,
                   .labels = false,
                   .detection = {.nms_iou = 1}});
    }
    std::ranges::transform(sums, metric->sums(), sums.begin(), std::plus<>());
    records += metric->records().value();
  }
  return make()->finish_gathered(sums, records);
}

TEST(AveragePrecision, a_generated_case_matches_pycocotools) {
  const Results results = evaluate_on(1, generated_images());
  const std::map<std::string, double> found(results.begin(), results.end());
  const Results expected{{"average_precision", 0.420776518818},
                         {"ap75", 0.26443155654},
                         {"ap50_95", 0.243182888778},
                         {"ap50_class_0", 0.365033440562},
                         {"ap50_class_1", 0.373516719999},
                         {"ap50_class_2", 0.523779395892},
                         {"ap50_95_class_0", 0.172441061773},
                         {"ap50_95_class_2", 0.315686438783},
                         {"loss", 2}};
  for (const auto& [name, value] : expected) EXPECT_NEAR(found.at(name), value, 1e-11) << name;
  EXPECT_EQ(results.front().first, "average_precision");
  EXPECT_FALSE(found.contains("ap50_class_3"));
}

TEST(AveragePrecision, results_are_identical_on_any_number_of_ranks) {
  std::vector<Image> images = generated_images();
  const Results alone = evaluate_on(1, images);
  for (const std::size_t ranks : {2U, 3U, 7U, 41U}) EXPECT_EQ(evaluate_on(ranks, images), alone) << ranks;
  std::ranges::reverse(images);
  EXPECT_NE(evaluate_on(1, images), alone) << "the case must contain ties that matter";
}

TEST(AveragePrecision, missed_boxes_and_detections_in_empty_images_lower_it) {
  const LabelledBox box{0, 0, 4, 4, 0}, other{8, 8, 9, 9, 0};
  const auto precision = [](const std::vector<Image>& images) {
    return evaluate_on(1, images).front().second;
  };
  EXPECT_EQ(precision({{{box}, {{box, 0.5F}}}}), 1);
  EXPECT_EQ(precision({{{box}, {}}}), 0);
  EXPECT_EQ(precision({}), 0);
  EXPECT_DOUBLE_EQ(precision({{{box, other}, {{box, 0.5F}}}}), 51.0 / 101);
  EXPECT_DOUBLE_EQ(precision({{{box}, {{box, 0.5F}}}, {{}, {{box, 0.9F}}}}), 0.5);
}

TEST(AveragePrecision, difficult_objects_count_as_in_the_voc_development_kit) {
  const LabelledBox easy{0, 0, 10, 10, 0}, hard{0, 2, 10, 12, 0}, elsewhere{20, 20, 30, 30, 0};
  const auto precision = [&](std::vector<Detection> detections) {
    PrecisionTally tally(settings_with("[0.5]"), 1);
    tally.add(std::move(detections), {&easy, 1}, {.difficult = {hard}});
    return tally.results(tally.matches(), tally.boxes()).front().second;
  };
  EXPECT_EQ(precision({{easy, 0.5F}}), 1) << "missing it costs nothing";
  EXPECT_EQ(precision({{hard, 0.9F}, {hard, 0.8F}, {easy, 0.5F}}), 1) << "nor does finding it, even twice";
  EXPECT_EQ(precision({{hard, 0.9F}}), 0) << "its detection does not count for a neighbour";
  EXPECT_EQ(precision({{elsewhere, 0.9F}, {easy, 0.5F}}), 0.5);
}

TEST(AveragePrecision, invalid_thresholds_are_rejected) {
  for (const char* thresholds : {"[]", "[0]", "[50]", "[0.5, 0.5]"})
    EXPECT_THROW(PrecisionTally(settings_with(thresholds), 1), Error) << thresholds;
}

TEST(Detections, suppression_is_greedy_and_per_class) {
  const LabelledBox first{0, 0, 10, 10, 0}, second{0, 3, 10, 13, 0}, third{0, 6, 10, 16, 0};
  const LabelledBox other_class{0, 0, 10, 10, 2};
  const std::vector<float> prediction = prediction_of({{third, 0.7F},
                                                       {second, 0.8F},
                                                       {first, 0.9F},
                                                       {other_class, 0.75F},
                                                       {{NAN, 0, 5, 5, 1}, 1},
                                                       {{0, 0, 5, 5, 3}, NAN}});
  const auto boxes = [&](const DetectionOptions& options) {
    std::vector<LabelledBox> all;
    for (const Detection& each : detections_of(prediction, kClasses, options)) all.push_back(each.box);
    return all;
  };
  EXPECT_EQ(boxes({}), (std::vector{first, other_class, third})) << "a suppressed box suppresses nothing";
  EXPECT_EQ(boxes({.nms_iou = 1}), (std::vector{first, second, other_class, third}));
  EXPECT_EQ(boxes({.min_score = 0.75}), (std::vector{first, other_class}));
  EXPECT_EQ(boxes({.most_per_class = 1}), (std::vector{first, other_class}));
  EXPECT_EQ(boxes({.min_score = 0.85, .image = {8, 6}}), (std::vector{LabelledBox{0, 0, 8, 6, 0}}));
}

}  // namespace
}  // namespace lockstep::trainer::average_precision_test
