// The same samples written as h5py, Keras and Caffe users write them train to the same parameters and the
// same accuracy as the plain form.
#include <filesystem>

#include "data/inference/sample_schema.h"
#include "data/schema/tensor_access.h"
#include "tests/data/sample_files.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/examples.h"

namespace lockstep::trainer::data_forms_test {
namespace {

using data::RawFile;

constexpr std::size_t kTrained = 48;
constexpr std::size_t kSide = 6;

/// Noise whose bright quarter is the class; `last` puts the channels behind rows and columns.
std::vector<double> images(std::size_t samples, bool last) {
  std::vector<double> values(samples * 3 * kSide * kSide);
  for (std::size_t i = 0; i < values.size(); ++i) {
    const std::size_t pixel = i % (kSide * kSide), channel = i / (kSide * kSide) % 3,
                      sample = i / (3 * kSide * kSide);
    const std::size_t quarter = pixel / kSide / 3 * 2 + pixel % kSide / 3;
    const double value = static_cast<double>(i * 7919 % 61) + (quarter == sample % 4 ? 150 : 0);
    values[last ? (sample * kSide * kSide + pixel) * 3 + channel : i] = value;
  }
  return values;
}

/// Writes the labels of `samples` samples to the dataset of that name.
using Labels = std::function<void(const RawFile&, const std::string&, std::size_t samples)>;

Labels numbers(hid_t type, bool column = false) {
  return [=](const RawFile& file, const std::string& name, std::size_t samples) {
    std::vector<double> values;
    for (std::size_t i = 0; i < samples; ++i) values.push_back(static_cast<double>(i % 4));
    file.put_numbers(name, type, column ? std::vector<hsize_t>{samples, 1} : std::vector<hsize_t>{samples},
                     values);
  };
}

void one_hot(const RawFile& file, const std::string& name, std::size_t samples) {
  std::vector<double> values(samples * 4, 0);
  for (std::size_t i = 0; i < samples; ++i) values[i * 4 + i % 4] = 1;
  file.put_numbers(name, H5T_IEEE_F32LE, {samples, 4}, values);
}

void texts(const RawFile& file, const std::string& name, std::size_t samples) {
  std::vector<const char*> names;
  for (std::size_t i = 0; i < samples; ++i) names.push_back(std::array{"ant", "bee", "cow", "dog"}.at(i % 4));
  data::put_texts(file, name, names);
}

Outcome train_on(bool channels_last, const Labels& labels, const Overrides& overrides = {}) {
  const ScratchDirectory scratch;
  {
    const RawFile file(scratch.path() + "/images.h5");
    for (const auto& [split, samples] : {std::pair("train", kTrained), std::pair("test", std::size_t{20})}) {
      const std::vector<hsize_t> extents = channels_last ? std::vector<hsize_t>{samples, kSide, kSide, 3}
                                                         : std::vector<hsize_t>{samples, 3, kSide, kSide};
      file.put_numbers("x_" + std::string(split), H5T_STD_U8LE, extents, images(samples, channels_last));
      labels(file, "y_" + std::string(split), samples);
    }
  }
  Overrides all{"train.steps=40", "model.cnn.dropout=0"};
  all.insert(all.end(), overrides.begin(), overrides.end());
  return run_tiny(tiny_config(scratch.path(), "images", all), 1, {.run_directory = scratch.path()});
}

TEST(DataForms, every_form_of_the_same_samples_trains_to_the_same_parameters) {
  const Outcome plain = train_on(false, numbers(H5T_STD_I32LE));
  ASSERT_EQ(plain.evaluation.values.front().first, "accuracy");
  EXPECT_GT(plain.evaluation.values.front().second, 0.9) << "nothing was learned, so nothing is compared";
  const std::vector<std::pair<const char*, Labels>> forms{
      {"N x 1", numbers(H5T_STD_I64LE, true)}, {"one-hot", one_hot}, {"strings", texts}};
  for (const auto& [form, labels] : forms) {
    const Outcome other = train_on(true, labels);
    EXPECT_EQ(other.end.parameter_hash, plain.end.parameter_hash) << form;
    EXPECT_EQ(other.evaluation.values, plain.evaluation.values) << form;
  }
  const Outcome floats = train_on(true, numbers(H5T_IEEE_F32LE), {"data.classes=4"});
  EXPECT_EQ(floats.end.parameter_hash, plain.end.parameter_hash);
  // Negative control: pictures read with the wrong axes are others.
  const Outcome wrong = train_on(true, numbers(H5T_STD_I32LE), {"data.layout=channels_first"});
  EXPECT_NE(wrong.end.parameter_hash, plain.end.parameter_hash);
}

/// As competitions publish them.
TEST(DataForms, test_split_without_labels_is_named_with_the_cure) {
  const ScratchDirectory scratch;
  {
    const RawFile file(scratch.path() + "/images.h5");
    file.put_numbers("X_train", H5T_STD_U8LE, {kTrained, 3, kSide, kSide}, images(kTrained, false));
    numbers(H5T_STD_I32LE)(file, "y_train", kTrained);
    file.put_numbers("X_test", H5T_STD_U8LE, {20, 3, kSide, kSide}, images(20, false));
  }
  const auto train = [&](const Overrides& overrides) {
    (void)run_tiny(tiny_config(scratch.path(), "images", overrides), 1, {.run_directory = scratch.path()});
  };
  for (const std::string setting : {"data.classes=4", "data.target=y"}) {
    try {
      train({setting});
      ADD_FAILURE() << "trained with " << setting;
    } catch (const Error& error) {
      EXPECT_NE(std::string(error.what()).find("split 'test' of"), std::string::npos) << error.what();
      EXPECT_NE(error.hint().find("eval.split=train"), std::string::npos) << error.hint();
    }
    train({setting, "eval.split=train"});
  }
}

TEST(DataForms, classes_without_names_are_called_by_their_labels) {
  const ScratchDirectory scratch;
  {
    const RawFile file(scratch.path() + "/images.h5");
    file.put_numbers("x_train", H5T_STD_U8LE, {3, 3, kSide, kSide}, images(3, false));
    file.put_numbers("y_train", H5T_STD_I32LE, {3}, {1, 2, 3});
  }
  const Config config = tiny_config(scratch.path(), "images", {"data.first_label=1"});
  const data::SampleSchema known(*open_dataset(config), config.section("data"));
  EXPECT_EQ(data::names_of_classes(data::SampleSchema(known.to_text(), "samples.json"), 3),
            (std::vector<std::string>{"class 1", "class 2", "class 3"}));
}

}  // namespace
}  // namespace lockstep::trainer::data_forms_test
