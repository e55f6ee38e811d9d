// Files as h5py, Keras, Caffe and MATLAB users write them give the same samples as the plain form.
#include <algorithm>
#include <cmath>

#include "sample_files.h"

namespace lockstep::data::open_samples_test {
namespace {

class OpenSamples : public SampleFiles {
 protected:
  /// The file's labels are those of kLabels, one a sample, of three classes.
  void expect_plain(const std::string& form, const Given& given = {}) {
    const auto set = open(given);
    const Fed fed = feed(*set, given);
    EXPECT_EQ(fed.spec.target, Shape{}) << form;
    EXPECT_EQ(fed.spec.classes, 3) << form;
    EXPECT_EQ(fed.labels, std::vector<std::int32_t>(kLabels.begin(), kLabels.end())) << form;
  }
  RawFile& with_images() {
    put_images(fresh(), "image");
    return *raw_;
  }
};

// ---- images

TEST_F(OpenSamples, images_of_any_order_feed_the_same_numbers_and_say_so) {
  const auto fed = [&](const std::array<std::size_t, 3>& order, const Given& given, const std::string& note) {
    put_images(fresh(), "image", order);
    raw_->put_numbers("label", H5T_STD_I32LE, {kRows}, kLabels);
    if (order[0] == 0 && order[1] == 2) put_text_attribute(*raw_, "image", "MATLAB_class", "uint8");
    const auto set = open(given);
    EXPECT_EQ(has_note(*set, "'image'"), !note.empty());
    EXPECT_TRUE(note.empty() || has_note(*set, note)) << note;
    return feed(*set, given);
  };
  const Fed plain = fed({0, 1, 2}, {}, "");
  EXPECT_EQ(plain.spec.input, (Shape{3, 5, 6}));
  EXPECT_EQ(fed({1, 2, 0}, {}, "channels last").images, plain.images);
  EXPECT_EQ(fed({1, 2, 0}, {{"layout", "channels_last"}}, "channels last").images, plain.images);
  EXPECT_EQ(fed({0, 2, 1}, {}, "transposed (MATLAB order)").images, plain.images);
  // Negative control: told that channels come first, the same file gives other pictures.
  EXPECT_EQ(fed({1, 2, 0}, {{"layout", "channels_first"}}, "").spec.input, (Shape{5, 6, 3}));
}

TEST_F(OpenSamples, shape_decides_the_order_of_axes_only_where_it_tells) {
  const auto shape_of = [&](const std::vector<hsize_t>& sample, const std::string& note,
                            const Given& given = {}) {
    std::vector<hsize_t> extents{2};
    extents.insert(extents.end(), sample.begin(), sample.end());
    const auto count = sample[0] * sample[1] * sample[2] * 2;
    fresh().put_numbers("image", H5T_STD_U8LE, extents, std::vector<double>(count, 1));
    raw_->put_numbers("label", H5T_STD_U8LE, {2}, {0, 1});
    const auto set = open(given);
    EXPECT_EQ(has_note(*set, "'image'"), !note.empty()) << set->sample()[0].shape.text();
    EXPECT_TRUE(note.empty() || has_note(*set, note)) << note;
    return set->sample()[0].shape;
  };
  EXPECT_EQ(shape_of({16, 24, 48}, ""), (Shape{16, 24, 48})) << "a climate field";
  EXPECT_EQ(shape_of({1, 28, 28}, ""), (Shape{1, 28, 28}));
  EXPECT_EQ(shape_of({28, 28, 1}, "channels last"), (Shape{1, 28, 28}));
  EXPECT_EQ(shape_of({8, 12, 4}, "channels last"), (Shape{4, 8, 12}));
  EXPECT_EQ(shape_of({20, 20, 13}, "channels last"), (Shape{13, 20, 20})) << "bands of square tiles";
  EXPECT_EQ(shape_of({3, 3, 3}, "data.layout: channels_last"), (Shape{3, 3, 3}));
  EXPECT_EQ(shape_of({4, 4, 4}, "", {{"layout", "channels_first"}}), (Shape{4, 4, 4}));
  EXPECT_EQ(shape_of({8, 12, 5}, "data.layout: channels_last"), (Shape{8, 12, 5}));
}

TEST_F(OpenSamples, names_of_axes_win_over_the_shape) {
  fresh().put_numbers("image", H5T_STD_U8LE, {2, 3, 4, 3}, std::vector<double>(72, 1));
  raw_->put_numbers("label", H5T_STD_U8LE, {2}, {0, 1});
  put_text_attribute(*raw_, "image", "DIMENSION_LABELS", "sample\ny\nx\nchannel");
  EXPECT_EQ(open()->sample()[0].shape, (Shape{3, 3, 4}));
}

TEST_F(OpenSamples, flat_rows_get_the_shape_that_is_given) {
  fresh().put_numbers("x", H5T_IEEE_F32LE, {2, 12}, std::vector<double>(24, 1));
  raw_->put_numbers("y", H5T_STD_U8LE, {2}, {0, 1});
  EXPECT_EQ(open()->sample()[0].shape, Shape{12});
  EXPECT_EQ(open({{"shape", "[3, 2, 2]"}})->sample()[0].shape, (Shape{3, 2, 2}));
  const auto error = refused({{"shape", "[3, 2, 3]"}});
  EXPECT_TRUE(mentions(error, "[3, 2, 3] does not match the 12 elements")) << error.what();
}

TEST_F(OpenSamples, tables_on_their_side_are_turned) {
  std::vector<double> table;
  for (int column = 0; column < 4; ++column)
    for (int row = 0; row < 6; ++row) table.push_back(row * 10 + column);
  fresh().put_numbers("X", H5T_IEEE_F64LE, {4, kRows}, table);
  raw_->put_numbers("Y", H5T_IEEE_F64LE, {1, kRows}, kLabels);
  const Given classes{{"classes", "3"}, {"normalise", "false"}};
  const Fed fed = feed(*open(classes), classes);
  EXPECT_EQ(fed.spec.input, Shape{4});
  EXPECT_EQ(fed.images[5], 11.0F);
  EXPECT_EQ(fed.labels, std::vector<std::int32_t>(kLabels.begin(), kLabels.end()));
}

// ---- labels

TEST_F(OpenSamples, labels_in_every_form_are_the_same_classes) {
  const std::vector<std::pair<std::string, std::vector<hsize_t>>> shapes{
      {"N", {kRows}}, {"N x 1", {kRows, 1}}, {"N x 1 x 1 x 1", {kRows, 1, 1, 1}}, {"1 x N", {1, kRows}}};
  for (const auto& [form, extents] : shapes) {
    for (const hid_t type : {H5T_STD_I64LE, H5T_STD_U8LE, H5T_IEEE_F32LE, H5T_IEEE_F64BE}) {
      with_images().put_numbers("label", type, extents, kLabels);
      expect_plain(form);
    }
  }
  std::vector<double> hot;
  for (const double label : kLabels)
    for (const double k : {0.0, 1.0, 2.0}) hot.push_back(label == k ? 1 : 0);
  for (const hid_t type : {H5T_STD_U8LE, H5T_IEEE_F32LE, H5T_STD_I32LE}) {
    with_images().put_numbers("label", type, {kRows, 3}, hot);
    expect_plain("one-hot");
  }
  std::vector<double> from_one = kLabels;
  for (double& label : from_one) ++label;
  with_images().put_numbers("label", H5T_IEEE_F64LE, {kRows}, from_one);
  expect_plain("from 1", {{"first_label", "1"}});
}

TEST_F(OpenSamples, labels_with_names_are_numbered_in_sorted_order) {
  const std::vector<const char*> texts{"ant", "emu", "dög", "emu", "ant", "dög"};
  for (const bool fixed : {false, true}) {
    put_texts(with_images(), "label", texts, fixed);
    expect_plain("strings");
    EXPECT_EQ(open()->fact("class_names"), "ant\ndög\nemu");
  }
  put_enumeration(with_images(), "label", {{"ant", 3}, {"dog", 5}, {"emu", 9}}, {3, 9, 5, 9, 3, 5});
  expect_plain("enumeration");
  EXPECT_EQ(open()->fact("class_names"), "ant\ndog\nemu");
  put_enumeration(with_images(), "label", {{"FALSE", 0}, {"TRUE", 1}}, {0, 1, 1, 0, 0, 1});
  EXPECT_EQ(feed(*open()).labels, (std::vector<std::int32_t>{0, 1, 1, 0, 0, 1}));
  EXPECT_EQ(open()->fact("class_names"), "") << "booleans have no names worth telling";
}

TEST_F(OpenSamples, what_is_no_class_is_refused_with_its_row) {
  with_images().put_numbers("label", H5T_IEEE_F32LE, {kRows}, {0, 1, 0.5, 1, 0, 1});
  auto error = refused();
  EXPECT_TRUE(mentions(error, "row 2 of") && mentions(error, "contains 0.5")) << error.what();
  for (const auto& row : std::vector<std::vector<double>>{{1, 1}, {0, 0}, {0.5, 0.5}}) {
    with_images().put_numbers("label", H5T_IEEE_F32LE, {kRows, 2},
                              {1, 0, 0, 1, 1, 0, row[0], row[1], 1, 0, 1, 0});
    error = refused();
    EXPECT_TRUE(mentions(error, "row 3 of") && mentions(error, "not one-hot")) << error.what();
  }
}

TEST_F(OpenSamples, labels_without_a_value_do_not_count) {
  put_images(fresh(), "image");
  raw_->put_numbers("label", H5T_IEEE_F32LE, {kRows}, {1, std::nan(""), 2, 3, 1, 2});
  const Given given{{"first_label", "1"}};
  EXPECT_EQ(feed(*open(given), given).labels, (std::vector<std::int32_t>{0, kIgnoredTarget, 1, 2, 0, 1}));
}

TEST_F(OpenSamples, label_outside_the_classes_is_found_at_once_and_the_hint_fits) {
  const auto hint = [&](const std::vector<double>& labels, const std::string& found) {
    with_images().put_numbers("label", H5T_STD_I32LE, {kRows}, labels);
    const auto error = refused({{"classes", "3"}});
    EXPECT_EQ(error.fault(), Fault::data);
    EXPECT_TRUE(mentions(error, found)) << error.what();
    return error.hint();
  };
  EXPECT_NE(hint({0, 1, 2, 7, 0, 1}, "sample 3 of split '/': 'label' is 7").find("data.classes"),
            std::string::npos);
  EXPECT_NE(hint({1, 2, 3, 1, 2, 3}, "'label' is 3").find("data.first_label to 1"), std::string::npos);
  EXPECT_NE(hint({0, 1, 2, -1, 0, 1}, "'label' is -1").find("data.ignore_label to -1"), std::string::npos);
}

TEST_F(OpenSamples, classes_that_nobody_states_are_counted_and_told) {
  with_images().put_numbers("label", H5T_STD_U8LE, {kRows}, kLabels);
  {
    const auto set = open();
    EXPECT_EQ(set->classes(), 3);
    EXPECT_TRUE(has_note(*set, "number of classes is not specified: inferred 3"));
  }
  with_images().put_numbers("label", H5T_STD_U8LE, {kRows}, {0, 1, 255, 2, 1, 0});
  const auto error = refused();
  EXPECT_TRUE(mentions(error, "labels range up to 2, plus 255")) << error.what();
  EXPECT_EQ(open({{"ignore_label", "255"}})->classes(), 3);
  with_images().put_numbers("label", H5T_STD_U8LE, {kRows}, {1, 2, 3, 3, 2, 1});
  EXPECT_TRUE(mentions(refused(), "labels range from 1 to 3"));
  EXPECT_EQ(open({{"first_label", "1"}})->classes(), 3);
  EXPECT_EQ(open({{"classes", "4"}})->classes(), 4);
}

// ---- numbers to predict

TEST_F(OpenSamples, whole_numbers_in_floats_are_asked_about_unless_name_loss_or_classes_tell) {
  with_images().put_numbers("target", H5T_IEEE_F32LE, {kRows}, kLabels);
  const auto error = refused();
  EXPECT_EQ(error.fault(), Fault::config);
  EXPECT_TRUE(mentions(error, "class labels or regression targets")) << error.what();
  EXPECT_EQ(feed(*open({{"classes", "3"}}), {{"classes", "3"}}).spec.target_dtype, Dtype::i32);
  EXPECT_EQ(open({}, "/", nullptr, Targets::numbers)->sample()[1].dtype, Dtype::f32);
  with_images().put_numbers("target", H5T_IEEE_F32LE, {kRows}, {0, 0.5, 1, 2, 3, 4});
  EXPECT_EQ(feed(*open()).spec.classes, 0);
}

TEST_F(OpenSamples, whole_numbers_are_floats_for_a_loss_that_compares_numbers) {
  with_images().put_numbers("label", H5T_STD_I64LE, {kRows}, {30, 41, 52, 23, 64, 35});
  const auto set = open({}, "/", nullptr, Targets::numbers);
  EXPECT_EQ(set->sample()[1].dtype, Dtype::f32);
  const Fed fed = feed(*set);
  EXPECT_EQ(fed.spec.classes, 0);
  EXPECT_EQ(reinterpret_cast<const float*>(fed.labels.data())[2], 52.0F);
}

TEST_F(OpenSamples, targets_in_kelvin_train_standardised_where_asked_and_are_told_of_elsewhere) {
  const std::vector<double> kelvin{275, 295, 275, 295, 275, 295};
  const auto fed = [&](const Given& given) {
    with_images().put_numbers("target", H5T_IEEE_F32LE, {kRows, 1, 1}, kelvin);
    const auto set = open(given, "/", nullptr, Targets::numbers);
    EXPECT_EQ(has_note(*set, "set data.normalise_target to true"), given.empty());
    // Other splits are normalised with the same numbers.
    return feed(*open(given, "/", set.get(), Targets::numbers), given);
  };
  const auto numbers = [](const Fed& got) { return reinterpret_cast<const float*>(got.labels.data()); };
  const Fed plain = fed({}), standard = fed({{"normalise_target", "true"}});
  EXPECT_EQ(numbers(plain)[1], 295.0F);
  EXPECT_TRUE(plain.spec.target_scale.empty());
  EXPECT_EQ(numbers(standard)[0], -1.0F);
  EXPECT_EQ(numbers(standard)[1], 1.0F);
  EXPECT_EQ(standard.spec.target_scale, std::vector<double>{10});
  EXPECT_EQ(standard.spec.target_offset, std::vector<double>{285});
}

TEST_F(OpenSamples, inputs_in_kelvin_are_told_of_unless_something_normalises_them) {
  std::vector<double> kelvin;
  for (int i = 0; i < 24; ++i) kelvin.push_back(i % 2 == 0 ? 274.5 : 294.5);
  const auto told = [&](const Given& given, bool standardised = false) {
    std::vector<double> values = kelvin;
    for (double& value : values) value = standardised ? (value - 284.5) / 10 : value;
    fresh().put_numbers("image", H5T_IEEE_F32LE, {kRows, 1, 2, 2}, values);
    raw_->put_numbers("label", H5T_STD_I32LE, {kRows}, kLabels);
    const auto set = open(given);
    EXPECT_EQ(has_note(*set, "is not normalised, and"),
              has_note(*set, "set data.mean to [284.5] and data.deviation to [10]"));
    return has_note(*set, "is not normalised, and");
  };
  EXPECT_TRUE(told({}));
  EXPECT_FALSE(told({{"mean", "[284.5]"}, {"deviation", "[10]"}}));
  EXPECT_FALSE(told({{"normalise", "false"}}));
  EXPECT_FALSE(told({}, true));
}

// ---- how the file is stored

TEST(StoredOrder, chunks_of_many_fields_are_told_of_unless_they_are_kept_or_read_in_order) {
  const TemporaryFolder folder;
  auto file = Hdf5File::create(folder.file("a.h5"));
  const std::vector<std::uint8_t> fields(std::size_t{9} << 20, 1);
  put(file, "/x", Shape{9, 1024, 1024}, fields, {.chunk_rows = 9, .deflate = 1});
  file.close();
  const auto told = [&](const Given& given) {
    const auto set = open_samples({folder.file("a.h5")}, "/", {.settings = loader_options(given)});
    return has_note(*set, "shuffled reading decompresses 9 MB of 'x' per sample");
  };
  EXPECT_TRUE(told({{"cache_mb", "8"}}));
  EXPECT_FALSE(told({{"cache_mb", "9"}}));
  EXPECT_FALSE(told({{"cache_mb", "8"}, {"shuffle", "false"}}));
}

}  // namespace
}  // namespace lockstep::data::open_samples_test
