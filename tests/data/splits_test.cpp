// Which split is read when nobody names one, arrays that lie beside the samples, and files that are joined.
#include "data/schema/split_location.h"
#include "data/split_names.h"
#include "sample_files.h"

namespace lockstep::data::splits_test {
namespace {

class SplitChoice : public SampleFiles {
 protected:
  void group(const std::string& name) {
    if (!raw_) fresh();
    const auto made =
        owned(H5Gcreate2(raw_->id(), name.c_str(), H5P_DEFAULT, H5P_DEFAULT, H5P_DEFAULT), H5Gclose);
    put_images(*raw_, name + "/image");
    raw_->put_numbers(name + "/label", H5T_STD_U8LE, {kRows}, kLabels);
  }
  ChosenSplit trained() { return choose_training_split({path()}, "train"); }
  ChosenSplit evaluated(const std::string& training = "train") {
    return choose_evaluation_split({path()}, "test", training);
  }
  std::string path() {
    raw_.reset();
    return folder_.file("a.h5");
  }
};

TEST(SplitNames, usual_names_are_known_in_any_letter_case) {
  for (const char* name : {"train", "Training", "TRAIN", "train_set", "training-set", "TrainData"})
    EXPECT_EQ(split_kind(name), SplitKind::train) << name;
  for (const char* name : {"val", "Valid", "validation", "dev", "validation_set"})
    EXPECT_EQ(split_kind(name), SplitKind::validation) << name;
  for (const char* name : {"test", "Testing", "test_set"})
    EXPECT_EQ(split_kind(name), SplitKind::test) << name;
  for (const char* name : {"", "latest", "cats", "trainer", "devices", "contest", "set"})
    EXPECT_EQ(split_kind(name), SplitKind::none) << name;
}

TEST(SplitNames, tensors_that_carry_their_split_are_taken_apart) {
  for (const char* name : {"x_train", "X_train", "train_x", "trainX", "XTrain", "train_set_x"}) {
    EXPECT_EQ(parse_tensor_name(name).kind, SplitKind::train) << name;
    EXPECT_EQ(parse_tensor_name(name).tensor, "x") << name;
  }
  EXPECT_EQ(parse_tensor_name("test_labels").tensor, "labels");
  EXPECT_EQ(parse_tensor_name("Image").kind, SplitKind::none);
  EXPECT_EQ(parse_tensor_name("Image").tensor, "image");
}

TEST_F(SplitChoice, groups_are_found_by_usual_names) {
  group("/Training");
  group("/val");
  EXPECT_EQ(trained().name, "train");
  EXPECT_EQ(trained().note, "");
  EXPECT_EQ(open({}, "train")->size(), 6);
  EXPECT_EQ(evaluated().name, "val");
  EXPECT_NE(evaluated().note.find("no split 'test': evaluation reads 'val'"), std::string::npos);
}

TEST_F(SplitChoice, arrays_named_after_their_split_are_splits) {
  put_images(fresh(), "x_train");
  raw_->put_numbers("y_train", H5T_STD_U8LE, {kRows, 1}, kLabels);
  raw_->put_numbers("x_test", H5T_STD_U8LE, {1, 5, 6, 3}, std::vector<double>(90, 1));
  raw_->put_numbers("y_test", H5T_STD_U8LE, {1, 1}, {2});
  EXPECT_EQ(splits_of(Hdf5File::open(path())), (std::vector<std::string>{"test", "train"}));
  EXPECT_EQ(feed(*open({}, "train")).labels, std::vector<std::int32_t>(kLabels.begin(), kLabels.end()));
  const Given named{{"input", "x_train"}, {"target", "y_train"}};
  EXPECT_EQ(feed(*open(named, "test"), named).labels, std::vector<std::int32_t>{2});
}

TEST_F(SplitChoice, file_without_splits_trains_whole_and_evaluation_on_it_is_announced) {
  put_images(fresh(), "images");
  raw_->put_numbers("labels", H5T_STD_U8LE, {kRows}, kLabels);
  EXPECT_EQ(trained().name, "/");
  EXPECT_NE(trained().note.find("no splits"), std::string::npos);
  EXPECT_EQ(evaluated("/").name, "/");
  EXPECT_NE(evaluated("/").note.find("evaluation reads the training data"), std::string::npos);
}

TEST_F(SplitChoice, groups_without_samples_are_no_splits) {
  group("/train");
  H5Gclose(H5Gcreate2(raw_->id(), "meta", H5P_DEFAULT, H5P_DEFAULT, H5P_DEFAULT));
  put_texts(*raw_, "meta/names", {"a", "b"});
  EXPECT_EQ(evaluated().name, "train");
  EXPECT_EQ(splits_of(Hdf5File::open(path())), std::vector<std::string>{"train"});
}

TEST_F(SplitChoice, several_unknown_splits_are_left_to_the_user) {
  for (const char* name : {"/train", "/north", "/south"}) group(name);
  EXPECT_EQ(evaluated().name, "test") << "which the file lacks: opening it asks";
  const auto error = refused({}, "test");
  EXPECT_TRUE(mentions(error, "no split 'test'; its groups are: north, south, train")) << error.what();
}

TEST_F(SplitChoice, what_lies_beside_the_samples_is_left_out_and_counted) {
  put_images(fresh(), "data");
  raw_->put_numbers("label", H5T_STD_U8LE, {kRows}, kLabels);
  raw_->put_numbers("id", H5T_STD_I64LE, {kRows}, kLabels);
  raw_->put_numbers("mean_image", H5T_IEEE_F32LE, {3, 4, 5}, std::vector<double>(60, 1));
  put_texts(*raw_, "file_names", {"a", "b"});
  {
    const auto set = open();
    EXPECT_EQ(set->sample().size(), 2U);
    EXPECT_TRUE(has_note(*set, "3 other HDF5 dataset(s)") && has_note(*set, "file_names"));
  }
  put_images(fresh(), "data");
  raw_->put_numbers("label", H5T_STD_U8LE, {5}, {0, 1, 2, 0, 1});
  const auto error = refused();
  EXPECT_TRUE(mentions(error, "label' has 5 rows, but there are 6 samples")) << error.what();
}

TEST_F(SplitChoice, joined_files_are_matched_by_class_name) {
  const auto write = [&](const char* name, const std::string& classes, const std::vector<double>& labels) {
    put_images(fresh(name), "image");
    raw_->put_numbers("label", H5T_STD_U8LE, {kRows}, labels);
    if (!classes.empty()) put_text_attribute(*raw_, "/", "class_names", classes);
  };
  write("a.h5", "cat\ndog", {0, 1, 0, 1, 0, 1});
  write("b.h5", "dog\nemu", {0, 1, 0, 1, 0, 1});
  {
    const auto set = open_all({"a.h5", "b.h5"});
    EXPECT_EQ(feed(*set).labels, (std::vector<std::int32_t>{0, 1, 0, 1, 0, 1, 1, 2, 1, 2, 1, 2}));
    EXPECT_EQ(set->classes(), 3);
    EXPECT_EQ(set->fact("class_names"), "cat\ndog\nemu");
    EXPECT_TRUE(has_note(*set, "class names"));
  }
  write("b.h5", "cat\ndog", {0, 1, 0, 1, 0, 1});
  EXPECT_FALSE(has_note(*open_all({"a.h5", "b.h5"}), "class names"));
  write("b.h5", "dog\ndog", {0, 1, 0, 1, 0, 1});
  const auto error = error_of([&] { (void)open_all({"a.h5", "b.h5"}); });
  EXPECT_TRUE(mentions(error, "b.h5") && mentions(error, "contain duplicates")) << error.what();
}

TEST_F(SplitChoice, names_mean_the_same_numbers_in_evaluation_as_in_training) {
  put_images(fresh(), "image");
  put_texts(*raw_, "label", {"ant", "dog", "emu", "ant", "dog", "emu"});
  put_images(fresh("b.h5"), "image");
  put_texts(*raw_, "label", {"emu", "dog", "emu", "dog", "emu", "dog"});
  const auto trained = open();
  EXPECT_EQ(feed(*open_all({"b.h5"}, {}, "/", trained.get())).labels,
            (std::vector<std::int32_t>{2, 1, 2, 1, 2, 1}));
  EXPECT_EQ(open_all({"b.h5"}, {}, "/", trained.get())->classes(), 3);
  // Negative control: alone, the second file has two classes.
  EXPECT_EQ(feed(*open_all({"b.h5"})).labels, (std::vector<std::int32_t>{1, 0, 1, 0, 1, 0}));
  put_images(fresh("b.h5"), "image");
  put_texts(*raw_, "label", {"emu", "fox", "emu", "dog", "emu", "dog"});
  const auto error = error_of([&] { (void)open_all({"b.h5"}, {}, "/", trained.get()); });
  EXPECT_TRUE(mentions(error, "row 1 of") && mentions(error, "'fox'")) << error.what();
}

TEST_F(SplitChoice, normalisation_of_the_training_split_holds_for_evaluation) {
  for (const auto& [name, mean] : {std::pair("a.h5", "0.25"), std::pair("b.h5", "0.5")}) {
    put_images(fresh(name), "image");
    raw_->put_numbers("label", H5T_STD_U8LE, {kRows}, kLabels);
    put_text_attribute(*raw_, "/", "mean", mean);
  }
  const auto trained = open();
  EXPECT_EQ(open_all({"b.h5"}, {}, "/", trained.get())->fact("mean"), "0.25");
  EXPECT_TRUE(has_note(*open_all({"a.h5", "b.h5"}), "different values of 'mean'"));
  put_images(fresh("c.h5"), "image");
  raw_->put_numbers("label", H5T_STD_U8LE, {kRows}, kLabels);
  EXPECT_EQ(open_all({"b.h5"}, {}, "/", open_all({"c.h5"}).get())->fact("mean"), "");
}

}  // namespace
}  // namespace lockstep::data::splits_test
