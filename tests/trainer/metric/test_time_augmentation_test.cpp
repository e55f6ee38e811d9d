// eval.views: the mean over views of an image is the answer of a model that sees no difference between them,
// changes that of others, and is the same at any number of ranks.
#include "trainer/metric/test_time_augmentation.h"

#include <gtest/gtest.h>

#include <cmath>

#include "data/loader/loader.h"
#include "tests/support/refusal.h"
#include "tests/support/tiny_run.h"

namespace lockstep::trainer::test_time_augmentation_test {
namespace {

data::Feature images(const Shape& shape) { return {.name = "input", .shape = shape}; }

TEST(TestTimeAugmentation, are_the_image_its_mirror_image_and_both_shifted) {
  const std::vector<float> image{1, 2, 3,  //
                                 4, 5, 6};
  TestTimeAugmentation views(6, images({1, 2, 3}), {}, 1);
  const std::vector<std::vector<float>> expected{{1, 2, 3, 4, 5, 6}, {3, 2, 1, 6, 5, 4},  //
                                                 {5, 4, 5, 2, 1, 2}, {5, 4, 5, 2, 1, 2},  //
                                                 {5, 6, 5, 2, 3, 2}, {5, 6, 5, 2, 3, 2}};
  float weights = 0;
  for (std::size_t i = 0; i < expected.size(); ++i) {
    const float* view = views.view(static_cast<std::int64_t>(i), image.data());
    EXPECT_EQ(std::vector<float>(view, view + 6), expected[i]) << i;
    weights += views.weight(static_cast<std::int64_t>(i));
  }
  EXPECT_EQ(weights, 1);
}

class EvaluatedViews : public ::testing::Test {
 protected:
  EvaluatedViews() { write_tiny_images(scratch_.path() + "/images.h5"); }
  /// Accuracy and loss of a short training.
  std::pair<double, double> found(const std::string& layers, int views, int ranks = 1) {
    const std::string place = scratch_.path() + "/" + std::to_string(++runs_);
    const auto values = run_part(scratch_.path(), place,
                                 {"model.name=layers", "model.layers.list=" + layers,
                                  "train.reproducible=true", "eval.views=" + std::to_string(views)},
                                 0, false, ranks)
                            .evaluation.values;
    return {values.front().second, values.back().second};
  }
  ScratchDirectory scratch_;
  int runs_ = 0;
};

/// The mean over all places: where something lies makes no difference.
constexpr auto kSymmetric = "[conv 4 kernel=1, norm, relu, global_pool, linear]";
constexpr auto kOther = "[conv 4, norm, relu, flatten, linear]";

TEST_F(EvaluatedViews, of_a_symmetric_model_equal_one_view) {
  const auto one = found(kSymmetric, 1), two = found(kSymmetric, 2);
  EXPECT_EQ(two.first, one.first);
  EXPECT_NEAR(two.second, one.second, 1e-6);
  EXPECT_GT(std::abs(found(kOther, 2).second - found(kOther, 1).second), 1e-4) << "another model sees more";
}

TEST_F(EvaluatedViews, are_the_same_at_any_number_of_ranks) {
  const auto one = found(kOther, 6);
  for (const int ranks : {2, 4}) {
    const auto shared = found(kOther, 6, ranks);
    EXPECT_EQ(shared.first, one.first);
    EXPECT_NEAR(shared.second, one.second, 1e-12);
  }
}

TEST(TestTimeAugmentation, of_samples_that_are_no_images_are_refused) {
  const data::LoaderSpec rows{.input = {8}, .target = Shape{}, .classes = 3};
  const data::LoaderSpec masks{.input = {1, 4, 4}, .target = {4, 4}, .classes = 3};
  for (const data::LoaderSpec& spec : {rows, masks})
    expect_error(Fault::config, {"eval.views 2"},
                 [&] { static_cast<void>(TestTimeAugmentation(2, images(spec.input), spec.target, 1)); });
  EXPECT_EQ(TestTimeAugmentation(1, images(rows.input), {}, 1).count(), 1);
}

}  // namespace
}  // namespace lockstep::trainer::test_time_augmentation_test
