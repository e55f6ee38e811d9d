// Bounding boxes from the file to the microbatch: formats, validation, unlabelled samples and augmentation.
#include "data/boxes.h"

#include <gtest/gtest.h>

#include <cmath>
#include <numeric>

#include "data/import/tools.h"
#include "data/inference/sample_schema.h"
#include "data/loader/move_boxes.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/tensor_access.h"
#include "tests/data/grid_files.h"
#include "tests/support/refusal.h"

namespace lockstep::data::boxes_test {
namespace {

using Row = std::array<double, 5>;
using Frames = std::vector<std::vector<Row>>;
using Boxes = std::vector<LabelledBox>;

constexpr hsize_t kHeight = 8, kWidth = 16;
const LabelledBox kBox{2, 9, 6, 14, 1};
const Row kRow{2, 9, 6, 14, 1};

bool contains(const std::string& text, const std::string& part) {
  return text.find(part) != std::string::npos;
}

std::vector<float> target_of(const Dataset& set, std::int64_t sample) {
  std::vector<std::byte> stored;
  read_tensor(set, box_tensor(set), {&sample, 1}, stored);
  const auto* values = reinterpret_cast<const float*>(stored.data());
  const std::size_t count = stored.size() / sizeof(float);
  return {values, values + count};
}

/// The number of boxes of each sample; -1 if it is unlabelled.
std::vector<int> counts_of(const Dataset& set) {
  std::vector<int> counts;
  for (std::int64_t i = 0; i < set.size(); ++i) {
    const std::vector<float> target = target_of(set, i);
    counts.push_back(has_box_labels(target) ? static_cast<int>(boxes_in(target).size()) : -1);
  }
  return counts;
}

class BoxFiles : public SampleFiles {
 protected:
  /// Images are 1 inside kBox and 0 elsewhere. With 0 `rows`, the file has no boxes.
  RawFile& write(const Frames& frames, hsize_t rows = 3, const std::string& name = "a.h5",
                 const std::string& target = "boxes") {
    RawFile& file = fresh(name);
    std::vector<double> pixels, values;
    for (const std::vector<Row>& frame : frames) {
      for (hsize_t i = 0; i < kHeight * kWidth; ++i)
        pixels.push_back(i / kWidth >= 2 && i / kWidth < 6 && i % kWidth >= 9 && i % kWidth < 14 ? 1 : 0);
      for (const Row& row : frame) values.insert(values.end(), row.begin(), row.end());
      if (rows > 0) values.insert(values.end(), 5 * (rows - frame.size()), -1);
    }
    file.put_numbers("images", H5T_IEEE_F32LE, {frames.size(), 1, kHeight, kWidth}, pixels);
    if (rows > 0) file.put_numbers(target, H5T_IEEE_F64LE, {frames.size(), rows, 5}, values);
    return file;
  }
};

TEST_F(BoxFiles, every_format_gives_the_same_box) {
  const std::vector<std::pair<Row, Given>> formats{
      {kRow, {}},
      {{2, 6, 9, 14, 1}, {{"box_columns", "[ymin, ymax, xmin, xmax, class]"}}},
      {{9, 2, 5, 4, 1}, {{"box_columns", "[xmin, ymin, width, height, class]"}}},
      {{2, 9, 5, 13, 2}, {{"box_coordinates", "inclusive"}, {"first_label", "1"}}},
      {{1, 11.5 / 16, 0.5, 5.0 / 16, 0.5},
       {{"box_columns", "[class, xcentre, ycentre, width, height]"}, {"box_coordinates", "relative"}}}};
  for (const auto& [row, given] : formats) {
    write({{}, {row}});
    const auto set = open(given);
    EXPECT_EQ(boxes_in(target_of(*set, 1)), Boxes{kBox});
    EXPECT_EQ(target_of(*set, 0), std::vector<float>(15, -1));
    EXPECT_EQ(set->classes(), 2);
    EXPECT_NEAR(stated_numbers(*set, "mean").at(0), 20.0 / 128, 1e-9);
  }
  EXPECT_EQ(refused({{"box_columns", "[ymin, ymin, ymax, xmax, class]"}}).fault(), Fault::config);
}

TEST_F(BoxFiles, classes_may_be_in_a_separate_dataset) {
  const auto write_apart = [&](const std::vector<double>& boxes, const char* name,
                               const std::vector<double>& labels) {
    RawFile& file = write({{}, {}}, 0);
    file.put_numbers("boxes", H5T_IEEE_F32LE, {2, 2, 4}, boxes);
    file.put_numbers(name, H5T_STD_I64LE, {2, 2}, labels);
  };
  const double nan = std::nan("");
  write_apart({0, 0, 0, 0, -1, -1, -1, -1, 2, 9, 6, 14, nan, nan, nan, nan}, "labels", {0, 0, 1, -100});
  EXPECT_EQ(counts_of(*open()), (std::vector{0, 1}));
  EXPECT_EQ(boxes_in(target_of(*open(), 1)), Boxes{kBox});
  EXPECT_LT(box_tensor(*open({}, "/", nullptr, Targets::numbers)), 0);
  const std::vector<double> torchvision{9, 2, 14, 6, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0};
  write_apart(torchvision, "category_id", {2, 0, 0, 0});
  for (const char* columns : {"[xmin, ymin, xmax, ymax]", "[class, xmin, ymin, xmax, ymax]"})
    EXPECT_EQ(boxes_in(target_of(*open({{"box_columns", columns}, {"first_label", "1"}}), 0)), Boxes{kBox});
  write_apart(torchvision, "iscrowd", {1, 0, 0, 0});
  EXPECT_TRUE(mentions(refused({{"boxes", "on"}}), "four columns and no class"));
}

TEST_F(BoxFiles, too_few_boxes_and_a_stray_class_are_named) {
  write({{}, {}, {}}, 0).put_numbers("boxes", H5T_IEEE_F32LE, {1, 1, 5}, {2, 9, 6, 14, 1});
  EXPECT_TRUE(mentions(refused({{"boxes", "on"}}), "'boxes' (of shape [1, 1, 5], but there are 3 samples)"));
  write({{kRow}, {}, {kRow, {2, 9, 6, 14, 1e7}}});
  EXPECT_TRUE(
      mentions(refused(), "sample 2: a box has the class 10000000, but only 2 different classes occur"));
  write({{kRow}, {{2, 9, 6, 14, 90}}});
  EXPECT_EQ(open()->classes(), 91) << "the classes of COCO have gaps";
}

TEST_F(BoxFiles, the_name_or_the_setting_decides_between_boxes_and_a_field) {
  write({{kRow}}, 15, "a.h5", "target");
  EXPECT_LT(box_tensor(*open({}, "/", nullptr, Targets::numbers)), 0);
  EXPECT_EQ(counts_of(*open({{"boxes", "on"}})), std::vector{1});
  write({{kRow}});
  EXPECT_LT(box_tensor(*open({{"boxes", "off"}}, "/", nullptr, Targets::numbers)), 0);
  EXPECT_EQ(refused({{"normalise_target", "true"}}).fault(), Fault::config);
  EXPECT_EQ(open({{"class_names", "[a, b, c]"}})->classes(), 3);
}

TEST_F(BoxFiles, a_malformed_box_is_rejected_with_its_place_or_dropped) {
  const std::vector<std::pair<Row, std::string>> flaws{{{6, 9, 2, 14, 1}, "minimum greater"},
                                                       {{2, 9, 6, 17, 1}, "outside the image"},
                                                       {{2, 9, 6, 14, 2}, "from 0 to 1"},
                                                       {{2, 9, 6, 14, 0.5}, "not an integer"},
                                                       {{2, NAN, 6, 14, 1}, "NaN"},
                                                       {{2, 9, 6, 14, -1}, "partly padding"},
                                                       {{-1, -1, -1, -1, 0}, "partly padding"}};
  for (const auto& [row, text] : flaws) {
    write({{kRow}, {}, {kRow, row}});
    const Error error = refused({{"classes", "2"}});
    EXPECT_EQ(error.fault(), Fault::data);
    for (const std::string& part : {std::string("a.h5"), std::string("sample 2, row 1"), text})
      EXPECT_PRED2(contains, error.what(), part);
    EXPECT_EQ(counts_of(*open({{"classes", "2"}, {"bad_boxes", "drop"}})), (std::vector{1, 0, 1}));
  }
  write({{{-3, 9, 6, 17, 1}, {2, 20, 6, 30, 1}, {3, 3, 3, 5, 0}}});
  const auto clipped = open({{"bad_boxes", "clip"}});
  EXPECT_EQ(boxes_in(target_of(*clipped, 0)), (Boxes{{0, 9, 6, 16, 1}}));
  EXPECT_TRUE(has_note(*clipped, "clipped 1 and dropped 1") && has_note(*clipped, "1 box(es) without area"));
}

TEST_F(BoxFiles, the_hint_names_the_format_that_fits) {
  write({{{2, 6, 9, 14, 1}, {0, 8, 0, 3, 0}}});
  EXPECT_PRED2(contains, refused().hint(), "data.box_columns to [ymin, ymax, xmin, xmax, class]");
  write({{{2, 9, 6, 14, 2}}});
  EXPECT_PRED2(contains, refused({{"classes", "2"}}).hint(), "data.first_label to 1");
  write({{{0.25, 0.5, 0.75, 0.875, 0}}});
  EXPECT_PRED2(contains, refused().hint(), "relative");
}

TEST_F(BoxFiles, unlabelled_samples_differ_from_samples_without_boxes) {
  write({{}}, 0, "none.h5");
  write({{kRow}, {}, {{NAN, 0, 0, 0, 0}}}, 1, "flag.h5")
      .put_numbers("labelled", H5T_STD_U8LE, {3}, {1, 1, 0});
  write({{kRow, kRow}}, 7, "more.h5");
  const auto share = [&](const Given& given) {
    return keep_labelled_share(open_all({"none.h5", "flag.h5", "more.h5"}), loader_options(given));
  };
  EXPECT_EQ(counts_of(*share({})), (std::vector{-1, 1, 0, -1, 2}));
  EXPECT_EQ(counts_of(*share({{"labelled_fraction", "0.4"}})), (std::vector{-1, 1, -1, -1, -1}));
  EXPECT_EQ(counts_of(*share({{"unlabelled", "drop"}})), (std::vector{1, 0, 2}));
  const auto supervised = share({{"labelled_count", "3"}, {"unlabelled", "drop"}});
  EXPECT_EQ(counts_of(*supervised), (std::vector{1, 0}));
  EXPECT_EQ(supervised->files().size(), 1U);
  EXPECT_PRED2(contains, supervised->where(1), "flag.h5', sample 1");
  EXPECT_THROW(share({{"labelled_count", "1"}}), Error);
  EXPECT_THROW(open_all({"more.h5"}, {{"labelled_flag", "absent"}}), Error);
}

TEST_F(BoxFiles, an_import_converts_the_format_and_keeps_the_flags) {
  write({{{9, 2, 14, 6, 1}}, {}, {}}, 3, "a.h5", "y").put_numbers("labelled", H5T_STD_U8LE, {3}, {1, 0, 1});
  raw_.reset();
  static_cast<void>(kHdf5Importer.run(
      Options::of(kHdf5Importer.settings, {{"input", folder_.file("a.h5")},
                                           {"output", folder_.file("b.h5")},
                                           {"task", "boxes"},
                                           {"box_columns", "[xmin, ymin, xmax, ymax, class]"}})));
  const auto set = open_all({"b.h5"}, {}, "train");
  EXPECT_EQ(counts_of(*set), (std::vector{1, -1, 0}));
  EXPECT_EQ(boxes_in(target_of(*set, 0)), Boxes{kBox});
}

TEST_F(BoxFiles, lead_pairs_an_image_with_later_boxes) {
  write({{}, {kRow}, {kRow, kRow}});
  EXPECT_EQ(counts_of(*open({{"lead", "1"}, {"boxes", "on"}})), (std::vector{1, 2}));
  for (const char* boxes : {"auto", "off"})
    EXPECT_EQ(open({{"lead", "1"}, {"boxes", boxes}})->sample().back().name, "images");
}

TEST_F(BoxFiles, the_flag_is_found_in_any_case_and_with_a_split_in_its_name) {
  write({{}, {kRow}}).put_numbers("Labelled", H5T_STD_U8LE, {2}, {0, 1});
  EXPECT_EQ(counts_of(*open()), (std::vector{-1, 1}));
  RawFile& file = write({{}, {kRow}}, 1, "a.h5", "train_boxes");
  H5Lmove(file.id(), "images", file.id(), "train_images", H5P_DEFAULT, H5P_DEFAULT);
  file.put_numbers("train_labelled", H5T_STD_U8LE, {2}, {0, 1});
  EXPECT_EQ(counts_of(*open({}, "train")), (std::vector{-1, 1}));
}

TEST_F(BoxFiles, evaluation_files_may_omit_a_named_flag) {
  const Given given{{"labelled_flag", "checked"}};
  write({{}, {kRow}}).put_numbers("checked", H5T_STD_U8LE, {2}, {0, 1});
  write({{}, {kRow}}, 3, "b.h5");
  write({{}, {kRow}}, 3, "c.h5").put_numbers("checked", H5T_STD_U8LE, {3}, {0, 1, 1});
  const auto trained = open(given);
  EXPECT_EQ(counts_of(*open_all({"b.h5"}, given, "/", trained.get())), (std::vector{0, 1}));
  EXPECT_THROW(open_all({"c.h5"}, given, "/", trained.get()), Error);
}

TEST_F(BoxFiles, boxes_under_another_name_are_read_or_rejected_but_never_unlabelled) {
  write({{kRow}}, 1);
  for (const char* name : {"bboxes", "Boxes"}) {
    write({{kRow, kRow}}, 2, "b.h5", name);
    EXPECT_EQ(counts_of(*open_all({"a.h5", "b.h5"})), (std::vector{1, 2})) << name;
  }
  write({{kRow}}, 1, "b.h5", "events");
  expect_error(Fault::data, {"b.h5", "'events'"}, [&] { (void)open_all({"a.h5", "b.h5"}); });
  write({{}, {}}, 0, "b.h5").put_numbers("boxes", H5T_IEEE_F32LE, {1, 1, 5}, {2, 9, 6, 14, 1});
  expect_error(Fault::data, {"b.h5", "'boxes'"}, [&] { (void)open_all({"a.h5", "b.h5"}); });
}

TEST_F(BoxFiles, any_other_common_target_comes_before_boxes) {
  for (const char* name : {"Y", "Label"}) {
    write({{kRow}, {}}).put_numbers(name, H5T_STD_I32LE, {2}, {1, 0});
    for (const char* boxes : {"auto", "off"})
      EXPECT_EQ(feed(*open({{"boxes", boxes}})).labels, (std::vector{1, 0})) << name;
    EXPECT_EQ(counts_of(*open({{"boxes", "on"}})), (std::vector{1, 0}));
  }
}

TEST_F(BoxFiles, a_model_that_learned_a_field_is_evaluated_on_a_field) {
  write({{kRow}});
  const auto trained = open({{"target", "boxes"}, {"boxes", "off"}}, "/", nullptr, Targets::numbers);
  const SampleSchema known(*trained, loader_options({{"target", "boxes"}}));
  EXPECT_LT(box_tensor(*open({{"target", "boxes"}}, "/", &known, Targets::numbers)), 0);
}

TEST_F(BoxFiles, netcdf_floats_are_boxes_and_prediction_rejects_reordered_coordinates) {
  put_field(fresh("b.h5"), {"images"}, {.lat = {70, 55, 45, 35}});
  RawFile& file = fresh();
  put_field(file, {"images"}, {});
  file.put_numbers("boxes", H5T_IEEE_F32LE, {3, 1, 5}, {0, 1, 2, 3, 0, -1, -1, -1, -1, -1, 1, 1, 4, 4, 0});
  const auto set = open();
  ASSERT_GE(box_tensor(*set), 0);
  EXPECT_EQ(counts_of(*set), (std::vector{1, 0, 1}));
  EXPECT_EQ(boxes_in(target_of(*set, 0)), (Boxes{{0, 1, 2, 3, 0}}));
  const SampleSchema known(SampleSchema(*set, loader_options()).to_text(), "a run");
  const auto inputs = [&](const char* name) {
    return open_unlabelled_arrays({folder_.file(name)}, known, {.settings = loader_options()});
  };
  EXPECT_EQ(inputs("a.h5")->size(), 3);
  expect_error(Fault::data, {"b.h5", "another order"}, [&] { (void)inputs("b.h5"); });
}

/// The pixels whose centres are in a box must be those that are bright.
void expect_boxes_on_bright_pixels(const Boxes& boxes, std::span<const float> image, std::int64_t width) {
  for (std::int64_t i = 0; i < std::ssize(image); ++i) {
    const std::int64_t row = i / width;
    const float y = static_cast<float>(row) + 0.5F, x = static_cast<float>(i % width) + 0.5F;
    const auto covers = [&](const LabelledBox& box) {
      return box.ymin < y && y < box.ymax && box.xmin < x && x < box.xmax;
    };
    ASSERT_EQ(std::ranges::count_if(boxes, covers), image[static_cast<std::size_t>(i)] > 0.5F ? 1 : 0) << i;
  }
}

TEST_F(BoxFiles, boxes_cover_their_pixels_under_every_augmentation) {
  write({{kRow}, {kRow}}, 1).put_numbers("labelled", H5T_STD_U8LE, {2}, {1, 0});
  const auto set = open();
  for (Given given : std::vector<Given>{
           {{"flip_axes", "[0, 1]"}, {"shift_axes", "[0, 1]"}},
           {{"crop", "padded"}, {"crop_size", "[6, 9]"}, {"shift_axes", "[-1]"}, {"flip", "true"}},
           {{"crop", "padded"}, {"crop_padding", "7"}, {"crop_border", "reflect"}},
           {{"crop", "padded"},
            {"crop_padding", "7"},
            {"crop_border", "reflect"},
            {"crop_size", "[20, 28]"},
            {"shift_axes", "[1]"}},
           {{"crop", "resized"},
            {"crop_scale", "[1, 1]"},
            {"crop_ratio", "[2, 2]"},
            {"crop_size", "[16, 48]"}}}) {
    given.insert(given.end(), {{"normalise", "false"}, {"box_visibility", "0"}, {"shuffle", "false"}});
    const Options settings = loader_options(given);
    const auto loader = make_loader(*set, settings, {.microbatch = 2});
    const LoaderSpec& spec = loader->spec();
    EXPECT_EQ(describe_samples(*set, settings, false).target, spec.target);
    for (int step = 0; step < 100; ++step) {
      const Microbatch& batch = loader->next();
      const auto targets = batch.at("target").values<float>(), images = batch.at("input").values<float>();
      EXPECT_TRUE(
          std::ranges::all_of(targets.last(targets.size() / 2), [](float each) { return std::isnan(each); }));
      if (given.front().second == "resized") {
        ASSERT_EQ(boxes_in(targets), (Boxes{{4, 27, 12, 42, 1}}));
      } else {
        expect_boxes_on_bright_pixels(boxes_in(targets), images.first(images.size() / 2), spec.input[2]);
      }
    }
  }
}

TEST(MoveBoxes, the_seam_splits_and_joins_boxes_and_slivers_are_dropped) {
  const auto shifted = [](const Boxes& boxes, std::int64_t start) {
    return move_boxes(boxes, {{AxisTransform{}, {8, 8, 0, 8}, {16, 16, start, 16, false, Border::wrap}}},
                      0.25);
  };
  EXPECT_EQ(shifted({kBox}, 11), (Boxes{{2, 0, 6, 3, 1}, {2, 14, 6, 16, 1}}));
  EXPECT_EQ(shifted({kBox}, 10), (Boxes{{2, 0, 6, 4, 1}}));
  const Boxes halves{{2, 0, 6, 3, 1}, {2, 14, 6, 16, 1}}, band{{2, 0, 6, 16, 0}};
  EXPECT_EQ(shifted(halves, 5), Boxes{kBox});
  EXPECT_EQ(shifted(halves, 0), halves);
  EXPECT_EQ(shifted({halves[0], {2, 14, 6, 16, 0}}, 5).size(), 2U);
  EXPECT_EQ(shifted(band, 7), band);
}

TEST_F(SampleFiles, log1p_transforms_inputs_before_they_are_measured) {
  RawFile& file = fresh();
  file.put_numbers("x", H5T_STD_I16LE, {2, 2}, {0, 3, 1, 7});
  file.put_numbers("label", H5T_STD_I32LE, {2}, {0, 1});
  const auto set = open({{"input_transform", "log1p"}});
  EXPECT_EQ(feed(*set).images, (std::vector{0.0F, std::log1p(3.0F), std::log1p(1.0F), std::log1p(7.0F)}));
  const auto measured = open({{"input_transform", "log1p"}, {"estimate_statistics", "true"}});
  EXPECT_NEAR(stated_numbers(*measured, "mean").at(0), std::log(2.0) / 2, 1e-6);
  EXPECT_NEAR(stated_numbers(*measured, "mean").at(1), std::log(32.0) / 2, 1e-6);
}

}  // namespace
}  // namespace lockstep::data::boxes_test
