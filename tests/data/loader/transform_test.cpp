// Masks, fields and boxes follow the input through crops, flips and periodic shifts.
#include "data/loader/transform.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <set>

#include <gtest/gtest.h>

#include "tests/data/data_files.h"

namespace lockstep::data::transform_test {
namespace {

using Given = std::vector<std::pair<std::string, std::string>>;
using Pixels = std::vector<std::int64_t>;

Pixels sources(const AxisTransform& axis) {
  Pixels all;
  for (std::int64_t i = 0; i < axis.output; ++i) all.push_back(axis.source(i));
  return all;
}

TEST(AxisTransform, borders_match_numpy_pad_and_roll) {
  AxisTransform axis{.stored = 5, .output = 9, .start = -2, .length = 9};
  EXPECT_EQ(sources(axis), (Pixels{-1, -1, 0, 1, 2, 3, 4, -1, -1}));
  axis.border = Border::reflect;
  EXPECT_EQ(sources(axis), (Pixels{2, 1, 0, 1, 2, 3, 4, 3, 2}));
  axis.border = Border::wrap;
  EXPECT_EQ(sources(axis), (Pixels{3, 4, 0, 1, 2, 3, 4, 0, 1}));
  axis.flipped = true;
  EXPECT_EQ(sources(axis), (Pixels{1, 0, 4, 3, 2, 1, 0, 4, 3}));
  EXPECT_EQ(sources({.stored = 9, .output = 3, .start = 1, .length = 7}), (Pixels{2, 4, 6}));
}

void expect_boxes_cover_their_pixels(const AxisTransform& axis) {
  for (std::int64_t low = 0; low < axis.stored; ++low) {
    for (std::int64_t high = low + 1; high <= axis.stored; ++high) {
      const auto seen = axis.map({static_cast<double>(low), static_cast<double>(high)});
      for (std::int64_t pixel = 0; pixel < axis.output; ++pixel) {
        const double centre = static_cast<double>(pixel) + 0.5;
        const auto covers = [&](const Interval& each) { return each.low < centre && centre < each.high; };
        ASSERT_EQ(std::ranges::count_if(seen, covers), axis.source(pixel) >= low && axis.source(pixel) < high)
            << "start " << axis.start << ", box " << low << " to " << high << ", pixel " << pixel;
      }
    }
  }
}

TEST(AxisTransform, a_box_covers_exactly_the_pixels_of_its_mask) {
  for (const Border border : {Border::constant, Border::reflect, Border::wrap})
    for (const bool flipped : {false, true})
      for (std::int64_t start = -3; start < 7; ++start)
        for (const std::int64_t output : {5, 10, 3})
          expect_boxes_cover_their_pixels({7, output, start, 5, flipped, border});
}

TEST(Transform, resizing_across_the_seam_equals_resizing_the_rolled_field) {
  const std::vector<float> field{1, 2, 4, 8, 16, 32, 64, 128}, rolled{16, 32, 64, 128, 1, 2, 4, 8}, zero{0};
  std::vector<float> seam(3), inside(3);
  Transform transform;
  transform.axes[2] = {.stored = 8, .output = 3, .start = 6, .length = 4, .border = Border::wrap};
  transform.apply(field.data(), zero, seam.data());
  Resampler({1, 8}, {0, 2, 1, 4}, {1, 3}).apply(rolled.data(), inside.data());
  EXPECT_EQ(seam, inside);
}

Shape with_first(std::int64_t first, const Shape& shape) {
  std::vector<std::int64_t> extents = shape.extents();
  extents.insert(extents.begin(), first);
  return Shape(extents);
}

/// One sample whose input numbers its pixels from 1, so that 0 is padding.
class MovedTargets : public testing::Test {
 protected:
  /// The target repeats the input `repeat` times along the last axis.
  template <class T>
  void write(const Shape& grid, std::int64_t repeat = 1) {
    std::vector<float> input(static_cast<std::size_t>(grid.count()));
    std::iota(input.begin(), input.end(), 1.0F);
    std::vector<T> target;
    for (const float value : input)
      target.insert(target.end(), static_cast<std::size_t>(repeat), static_cast<T>(value));
    std::vector<std::int64_t> fine = grid.extents();
    fine.back() *= repeat;
    set_.reset();
    auto file = Hdf5File::create(folder_.file("a.h5"));
    put(file, "/input", with_first(1, with_first(1, grid)), input);
    put(file, "/target", with_first(1, Shape(fine)), target);
    file.set_attribute("/", "classes", grid.count() + 1);
    axes_ = grid.rank();
  }

  std::unique_ptr<DatasetLoader> load(Given given, bool train = true) {
    given.emplace_back("spatial_axes", std::to_string(axes_));
    set_ = open_hdf5({folder_.file("a.h5")}, "/");
    return make_loader(*set_, loader_options(given), {.seed = 3, .train = train});
  }

  /// Returns the distinct inputs, after checking that the target equals each of them.
  template <class T>
  std::set<std::vector<float>> views(const Given& given, T padding = {}) {
    const auto loader = load(given);
    const std::int64_t count = loader->spec().input.count(), repeat = loader->spec().target.count() / count;
    std::set<std::vector<float>> seen;
    for (int step = 0; step < 150; ++step) {
      const Microbatch& batch = loader->next();
      const auto* input = static_cast<const float*>(batch.at("input").data);
      const auto* target = static_cast<const T*>(batch.at("target").data);
      for (std::int64_t i = 0; i < count * repeat; ++i) {
        const T expected = input[i / repeat] == 0 ? padding : static_cast<T>(input[i / repeat]);
        if (target[i] == expected || (std::isnan(target[i]) && std::isnan(expected))) continue;
        ADD_FAILURE() << "step " << step << ", pixel " << i << ": " << target[i] << ", not " << expected;
        return seen;
      }
      seen.emplace(input, input + count);
    }
    return seen;
  }

  TemporaryFolder folder_;
  std::unique_ptr<Dataset> set_;
  int axes_ = 0;
};

TEST_F(MovedTargets, masks_and_fields_follow_the_input_along_every_axis) {
  for (const Shape& grid : {Shape{7}, Shape{5, 7}, Shape{3, 5, 7}}) {
    for (const char* border : {"zeros", "reflect"}) {
      const Given given{{"crop", "padded"},
                        {"crop_padding", "2"},
                        {"crop_border", border},
                        {"flip_axes", "[0, -1]"},
                        {"size", "3"}};
      write<std::int32_t>(grid);
      EXPECT_GT(views<std::int32_t>(given, kIgnoredTarget).size(), 8U);
      write<float>(grid, 3);
      EXPECT_GT(views<float>(given, std::nanf("")).size(), 8U);
    }
  }
}

TEST_F(MovedTargets, flips_and_shifts_give_every_arrangement_and_no_other) {
  using Views = std::set<std::vector<float>>;
  write<std::int32_t>({2, 3});
  EXPECT_EQ(views<std::int32_t>({{"shift_axes", "[-1]"}}),
            (Views{{1, 2, 3, 4, 5, 6}, {2, 3, 1, 5, 6, 4}, {3, 1, 2, 6, 4, 5}}));
  EXPECT_EQ(views<std::int32_t>({{"flip_axes", "[0]"}}), (Views{{1, 2, 3, 4, 5, 6}, {4, 5, 6, 1, 2, 3}}));
  EXPECT_EQ(views<std::int32_t>({{"shift_axes", "[1]"}, {"crop_size", "[2, 2]"}}),
            (Views{{1, 2, 4, 5}, {2, 3, 5, 6}, {3, 1, 6, 4}}));
  write<std::int32_t>({2, 2, 2});
  EXPECT_EQ(views<std::int32_t>({{"flip_axes", "[0, 1, 2]"}}).size(), 8U);
}

TEST_F(MovedTargets, padding_has_the_ignored_label_and_is_announced) {
  write<std::int32_t>({5, 7});
  (void)views<std::int32_t>({{"crop", "padded"}, {"ignore_label", "255"}}, 255);
  EXPECT_TRUE(load({{"crop", "padded"}})->spec().pads_targets);
  EXPECT_FALSE(load({{"crop", "padded"}, {"crop_border", "reflect"}})->spec().pads_targets);
  EXPECT_FALSE(load({{"crop", "padded"}, {"shift_axes", "[0, 1]"}})->spec().pads_targets);
  write<std::int32_t>({1, 7});
  for (const auto& view : views<std::int32_t>({{"crop", "padded"}}, kIgnoredTarget))
    EXPECT_GT(std::ranges::max(view), 0) << "an axis of one pixel is not padded";
}

TEST_F(MovedTargets, resized_fields_are_interpolated_like_the_input) {
  for (const Shape& grid : {Shape{11}, Shape{7, 11}, Shape{5, 7, 11}}) {
    write<float>(grid);
    EXPECT_GT(views<float>({{"crop", "resized"}, {"size", "4"}, {"flip_axes", "[0]"}, {"shift_axes", "[-1]"}})
                  .size(),
              20U);
  }
}

TEST_F(MovedTargets, evaluation_takes_the_centre_of_both) {
  write<std::int32_t>({3, 5});
  const auto loader = load({{"crop_size", "[1, 3]"}, {"flip", "true"}, {"shift_axes", "[1]"}}, false);
  const auto* labels = static_cast<const std::int32_t*>(loader->next().at("target").data);
  EXPECT_EQ(std::vector(labels, labels + 3), (std::vector{7, 8, 9}));
}

TEST_F(MovedTargets, settings_that_do_not_fit_are_rejected) {
  write<float>({3, 5});
  for (const Given& given :
       {Given{{"flip_axes", "[2]"}}, Given{{"shift_axes", "[-3]"}}, Given{{"crop_size", "[2]"}},
        Given{{"crop_size", "[2, 0]"}}, Given{{"crop_size", "[2, 2]"}, {"size", "2"}}})
    EXPECT_EQ(error_of([&] { (void)load(given); }).fault(), Fault::config) << given.front().second;
}

}  // namespace
}  // namespace lockstep::data::transform_test
