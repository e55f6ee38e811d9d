// What is seen where an image ends, and where a part of it is blanked.
#include <algorithm>
#include <cmath>
#include <numeric>

#include <gtest/gtest.h>

#include "core/error.h"
#include "data/loader/augment.h"

namespace lockstep::data::augment_border_test {
namespace {

constexpr PlaneSize kSize{5, 4};

std::vector<float> seen(const Augment& augment, const View& view, const Normalisation& normalisation) {
  std::vector<float> plane(20), into(20);
  std::iota(plane.begin(), plane.end(), 1.0F);
  augment.apply(view, plane.data(), normalisation, into.data());
  return into;
}

View moved(const Augment& augment, std::int64_t top, std::int64_t left) {
  View view{augment.centred()};
  view.transform.axes[1].start = top;
  view.transform.axes[2].start = left;
  return view;
}

TEST(AugmentBorder, reflection_repeats_what_lies_inside) {
  const Augment augment({.crop = Crop::padded, .padding = 3, .reflect = true}, kSize, kSize);
  const View up_left = moved(augment, -3, -2);
  // Rows 3, 2, 1, 0, 1 and columns 2, 1, 0, 1.
  EXPECT_EQ(seen(augment, up_left, {{1}, {0}}),
            (std::vector<float>{15, 14, 13, 14, 11, 10, 9, 10, 7, 6, 5, 6,  //
                                3,  2,  1,  2,  7,  6,  5, 6}));
  const View down_right = moved(augment, 3, 2);
  // Rows 3, 4, 3, 2, 1 and columns 2, 3, 2, 1.
  EXPECT_EQ(seen(augment, down_right, {{1}, {0}}),
            (std::vector<float>{15, 16, 15, 14, 19, 20, 19, 18, 15, 16, 15, 14, 11, 12, 11, 10, 7, 8, 7, 6}));
}

TEST(AugmentBorder, more_than_an_image_cannot_be_reflected) {
  EXPECT_THROW(Augment({.crop = Crop::padded, .padding = 4, .reflect = true}, kSize, kSize), Error);
  EXPECT_NO_THROW(Augment({.crop = Crop::padded, .padding = 4}, kSize, kSize));
  EXPECT_NO_THROW(Augment({.padding = 4, .reflect = true}, kSize, kSize)) << "nothing is padded";
}

TEST(Cutout, blanks_a_square_of_the_normalised_image) {
  const Augment augment({.cutout = 2, .seed = 5}, kSize, kSize);
  std::vector<int> blanked(20);
  for (std::uint64_t sample = 0; sample < 2000; ++sample) {
    const std::vector<float> image = seen(augment, augment.view(sample), {{1}, {100}});
    const auto holes = std::count(image.begin(), image.end(), 0.0F);
    EXPECT_TRUE(holes == 1 || holes == 2 || holes == 4) << "at the border a part of it";
    for (std::size_t i = 0; i < image.size(); ++i) blanked[i] += image[i] == 0 ? 1 : 0;
  }
  EXPECT_GT(*std::ranges::min_element(blanked), 50) << "every pixel is hit";
  const Augment whole({.cutout = 100}, kSize, kSize);
  EXPECT_EQ(seen(whole, whole.view(0), {{1}, {100}}), std::vector<float>(20));
  const Augment evaluation({.cutout = 2, .random = false}, kSize, kSize);
  EXPECT_EQ(seen(evaluation, evaluation.view(0), {{1}, {0}})[0], 1.0F);
}

}  // namespace
}  // namespace lockstep::data::augment_border_test
