// Masks: a class for each pixel, in the forms in which files hold them.
#include "sample_files.h"

namespace lockstep::data::masks_test {
namespace {

class Masks : public SampleFiles {
 protected:
  /// Masks [N, 5, 6] of classes 0 and 1, stored with `extents` after the samples.
  void put_masks(std::vector<hsize_t> extents, hid_t type, const std::vector<double>& values) {
    put_images(fresh(), "image", {1, 2, 0});
    extents.insert(extents.begin(), kRows);
    raw_->put_numbers("mask", type, extents, values);
  }
  static std::vector<double> plain() {
    std::vector<double> values;
    for (int i = 0; i < 180; ++i) values.push_back(i % 7 == 0 ? 1 : 0);
    return values;
  }
};

TEST_F(Masks, of_one_channel_are_planes_wherever_the_channel_stands) {
  const auto values = plain();
  for (const auto& extents : std::vector<std::vector<hsize_t>>{{5, 6}, {5, 6, 1}, {1, 5, 6}}) {
    for (const hid_t type : {H5T_STD_U8LE, H5T_IEEE_F32LE}) {
      put_masks(extents, type, values);
      const Fed fed = feed(*open());
      EXPECT_EQ(fed.spec.input, (Shape{3, 5, 6}));
      EXPECT_EQ(fed.spec.target, (Shape{5, 6}));
      EXPECT_EQ(fed.spec.classes, 2);
      EXPECT_EQ(fed.labels, std::vector<std::int32_t>(values.begin(), values.end()));
    }
  }
}

TEST_F(Masks, with_a_channel_a_class_become_class_numbers) {
  const auto values = plain();
  std::vector<double> last;
  std::vector<double> first;
  for (std::size_t sample = 0; sample < kRows; ++sample) {
    for (const double k : {0.0, 1.0})
      for (std::size_t i = 0; i < 30; ++i) first.push_back(values[sample * 30 + i] == k ? 1 : 0);
  }
  for (const double value : values) last.insert(last.end(), {1 - value, value});
  for (const bool channels_last : {false, true}) {
    put_masks(channels_last ? std::vector<hsize_t>{5, 6, 2} : std::vector<hsize_t>{2, 5, 6}, H5T_STD_U8LE,
              channels_last ? last : first);
    const Fed fed = feed(*open());
    EXPECT_EQ(fed.spec.target, (Shape{5, 6}));
    EXPECT_EQ(fed.labels, std::vector<std::int32_t>(values.begin(), values.end()));
  }
}

TEST_F(Masks, pixels_of_255_are_asked_about_and_one_key_answers) {
  auto values = plain();
  values[33] = 255;
  put_masks({5, 6}, H5T_STD_U8LE, values);
  auto error = refused({{"classes", "2"}});
  EXPECT_TRUE(mentions(error, "sample 1") && mentions(error, "'mask' is 255")) << error.what();
  EXPECT_NE(error.hint().find("data.ignore_label to 255"), std::string::npos) << error.hint();
  error = refused();
  EXPECT_TRUE(mentions(error, "labels range up to 1, plus 255")) << error.what();
  const Given given{{"ignore_label", "255"}};
  EXPECT_EQ(feed(*open(given), given).labels[33], 255);
}

TEST_F(Masks, of_0_and_255_are_two_classes) {
  auto values = plain();
  const std::vector<std::int32_t> classes(values.begin(), values.end());
  for (double& value : values) value *= 255;
  for (const hid_t type : {H5T_STD_U8LE, H5T_IEEE_F32LE}) {
    put_masks({5, 6, 1}, type, values);
    const auto set = open();
    EXPECT_EQ(set->classes(), 2);
    EXPECT_EQ(feed(*set).labels, classes);
    EXPECT_EQ(feed(*open({{"classes", "2"}}, "/", set.get())).labels, classes);
    EXPECT_EQ(feed(*open({{"classes", "256"}})).labels[0], 255);
    EXPECT_TRUE(mentions(refused({{"ignore_label", "255"}}), "only one class"));
  }
}

TEST_F(Masks, pixels_of_0_beside_classes_from_1_on_do_not_count) {
  auto values = plain();
  for (double& value : values) value += 1;
  values[33] = 0;
  put_masks({5, 6}, H5T_STD_U8LE, values);
  const Given given{{"first_label", "1"}, {"ignore_label", "0"}};
  const auto labels = feed(*open(given), given).labels;
  EXPECT_EQ(labels[33], kIgnoredTarget);
  EXPECT_EQ(std::ranges::count(labels, 0), 153) << "class 1 counts";
  const auto error = refused({{"first_label", "1"}, {"ignore_label", "1"}, {"classes", "2"}});
  EXPECT_TRUE(mentions(error, "contains 2, whose class index 1 equals data.ignore_label")) << error.what();
}

TEST_F(Masks, label_that_the_loss_ignores_is_known_to_the_loader) {
  auto values = plain();
  values[33] = 255;
  put_masks({5, 6}, H5T_STD_U8LE, values);
  const auto set = open({{"ignore_label", "255"}});
  EXPECT_EQ(feed(*set).labels[33], 255) << "the loader's own settings do not say it";
}

}  // namespace
}  // namespace lockstep::data::masks_test
