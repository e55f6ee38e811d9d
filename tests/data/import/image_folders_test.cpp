// Folders of images as people bring them: which image belongs to which split and class, and what is said of
// the rest.
#include <algorithm>
#include <filesystem>

#include <gtest/gtest.h>

#include "data/image/image_labels.h"
#include "data/image/image_listing.h"
#include "tests/data/imports.h"

namespace lockstep::data::image_folders_test {
namespace {

using Texts = std::vector<std::string>;

class ImageFolders : public testing::Test {
 protected:
  void put(const Texts& files, const std::string& text = "") {
    for (const auto& name : files) {
      const std::filesystem::path path = folder_.file("in/" + name);
      std::filesystem::create_directories(path.parent_path());
      write_file(path.string(), text);
    }
  }
  [[nodiscard]] ImageListing list(const std::string& labels = "") const {
    return list_images(folder_.file("in"), labels);
  }
  [[nodiscard]] Error refusal(const std::string& labels = "") const {
    return error_of([&] { (void)list(labels); });
  }
  /// "train: 0 1 1; test: 0".
  [[nodiscard]] std::string labels_of(const ImageListing& listing) const {
    std::string text;
    for (const auto& split : listing.splits) {
      text += (text.empty() ? "" : "; ") + split.name + ":";
      for (const auto& image : split.images) text += " " + std::to_string(image.label);
    }
    return text;
  }
  static bool notes(const ImageListing& listing, const std::string& part) {
    return std::ranges::any_of(listing.notes,
                               [&](const auto& note) { return note.find(part) != std::string::npos; });
  }
  TemporaryFolder folder_;
};

TEST_F(ImageFolders, usual_names_of_splits_are_known) {
  struct Names {
    const char *train, *test, *validation;
  };
  for (const Names& names :
       {Names{"train", "test", "val"}, Names{"Training", "Testing", "valid"},
        Names{"TRAIN_SET", "TEST_SET", "VALIDATION_SET"}, Names{"trainset", "testset", "dev"},
        Names{"seg_train", "seg_test", "seg_dev"}, Names{"train2017", "test2017", "val2017"},
        Names{"TrainImages", "TestImages", "ValImages"}, Names{"training", "evaluation", "validation"}}) {
    std::filesystem::remove_all(folder_.file("in"));
    put({std::string(names.train) + "/a/1.png", std::string(names.train) + "/b/1.png",
         std::string(names.test) + "/b/1.png", std::string(names.validation) + "/a/1.png"});
    EXPECT_EQ(labels_of(list()), "train: 0 1; test: 1; validation: 0") << names.train;
  }
}

TEST_F(ImageFolders, folders_that_only_wrap_are_passed_through) {
  put({"seg_train/seg_train/sea/1.jpg", "seg_train/seg_train/ice/1.jpg", "seg_test/seg_test/sea/1.jpg",
       "seg_pred/seg_pred/7.jpg"});
  auto listing = list();
  EXPECT_EQ(labels_of(listing), "train: 0 1; test: 1");
  EXPECT_TRUE(notes(listing, "seg_pred' is not a recognised split"));
  std::filesystem::remove_all(folder_.file("in"));
  put({"archive/PetImages/Cat/1.jpg", "archive/PetImages/Dog/1.jpg", "archive/PetImages/Dog/Thumbs.db"});
  listing = list();
  EXPECT_EQ(listing.class_names, (Texts{"Cat", "Dog"}));
  EXPECT_FALSE(listing.has_splits);
  EXPECT_TRUE(notes(listing, "PetImages") && notes(listing, "1 x Thumbs.db"));
}

TEST_F(ImageFolders, names_like_splits_may_be_classes) {
  put({"bus/1.jpg", "car/1.jpg", "train/1.jpg"});
  EXPECT_EQ(list().class_names, (Texts{"bus", "car", "train"}));
  EXPECT_TRUE(notes(list(), "/train' is treated as a class"));
  std::filesystem::remove_all(folder_.file("in"));
  put({"airfield/1.jpg", "train_station/platform/1.jpg"});
  EXPECT_EQ(list().class_names, (Texts{"airfield", "train_station"}));
  std::filesystem::remove_all(folder_.file("in"));
  put({"invalid/1.jpg", "valid/1.jpg"});
  EXPECT_EQ(list().class_names, (Texts{"invalid", "valid"}));
}

TEST_F(ImageFolders, arrangements_that_can_mean_two_things_are_refused) {
  put({"cat/train/1.jpg", "cat/test/1.jpg", "dog/train/1.jpg", "dog/test/1.jpg"});
  EXPECT_TRUE(mentions(refusal(), "contains its own splits")) << refusal().what();
  std::filesystem::remove_all(folder_.file("in"));
  put({"train/a/1.jpg", "Training/a/1.jpg"});
  EXPECT_TRUE(mentions(refusal(), "both seem to be the train split"));
  std::filesystem::remove_all(folder_.file("in"));
  put({"test/a/1.jpg", "valid/a/1.jpg"});
  EXPECT_TRUE(mentions(refusal(), "no training split"));
  std::filesystem::remove_all(folder_.file("in"));
  put({"images/a.jpg", "masks/a.png"});
  EXPECT_TRUE(mentions(refusal(), "do not look like classes"));
}

TEST_F(ImageFolders, folders_within_a_class_belong_to_it) {
  put({"train/a/two/2.png", "train/a/one/deep/1.png", "train/b/3.png", "test/a/one/1.png"});
  EXPECT_EQ(labels_of(list()), "train: 0 0 1; test: 0");
  std::filesystem::create_directory_symlink(folder_.file("in/train/b"), folder_.file("in/train/c"));
  std::filesystem::create_directory_symlink(folder_.file("in/train"), folder_.file("in/train/b/loop"));
  const auto listing = list();
  EXPECT_EQ(labels_of(listing), "train: 0 0 1 2; test: 0");
  EXPECT_TRUE(notes(listing, "link to a parent directory")) << labels_of(listing);
}

TEST_F(ImageFolders, splits_are_read_by_the_classes_of_training) {
  put({"train/a/1.png", "train/b/1.png", "train/c/1.png", "test/c/1.png"});
  EXPECT_EQ(labels_of(list()), "train: 0 1 2; test: 2");
  EXPECT_TRUE(notes(list(), "the test split has no images for 2 of 3 classes: a, b"));
  put({"sample.png"});
  EXPECT_TRUE(notes(list(), "skipped images outside the split directories: sample.png"));
  put({"test/d/1.png", "test/a lion/1.png"});
  EXPECT_TRUE(mentions(refusal(), "classes that are not in the training split: a lion, d"));
}

TEST_F(ImageFolders, foreign_files_are_counted_by_kind) {
  put({"a/1.png", "a/.DS_Store", "a/._1.png", "a/desktop.ini", "b/1.png", "b/list.csv", "b/more.CSV",
       "notes/readme.txt", "__MACOSX/a/1.png", ".ipynb_checkpoints/1.png"});
  const auto listing = list();
  EXPECT_EQ(listing.class_names, (Texts{"a", "b"}));
  for (const char* part : {"1 x .DS_Store", "1 x ._*", "1 x desktop.ini", "2 x *.csv", "1 x *.txt",
                           "1 x directory __MACOSX", "1 x directory .ipynb"})
    EXPECT_TRUE(notes(listing, part)) << part;
}

TEST_F(ImageFolders, numbered_classes_are_sorted_as_text_and_it_is_said) {
  put({"0/1.png", "1/1.png", "2/1.png"});
  EXPECT_TRUE(list().notes.empty());
  put({"10/1.png"});
  EXPECT_EQ(list().class_names, (Texts{"0", "1", "10", "2"}));
  EXPECT_TRUE(notes(list(), "label 2 is class '10'"));
}

TEST_F(ImageFolders, images_without_classes_are_asked_about) {
  put({"train/cat.0.jpg", "train/cat.1.jpg", "train/dog.0.jpg", "train/dog.1.jpg", "test1/1.jpg",
       "test1/2.jpg"});
  const auto error = refusal();
  EXPECT_TRUE(mentions(error, "no class directories")) << error.what();
  EXPECT_NE(error.hint().find("use --labels names"), std::string::npos) << error.hint();
  const auto listing = list("names");
  EXPECT_EQ(labels_of(listing), "train: 0 0 1 1");
  EXPECT_FALSE(listing.has_splits);
  EXPECT_TRUE(notes(listing, "test1"));
}

TEST_F(ImageFolders, list_names_the_classes_of_flat_folders) {
  put({"train/n01/x_1.JPEG", "train/n02/x_2.JPEG", "val/v_1.JPEG", "val/v_2.JPEG", "test/t_1.JPEG"});
  EXPECT_TRUE(mentions(refusal(), "/val' has no class directories"));
  const std::string file = folder_.file("list");
  for (const char* text :
       {"ImageId,PredictionString\nv_1,n02 85 1 499 272 n01 1 2 3 4 \nv_2,n01 1 2 3 4\n",
        "v_1.JPEG\tn02\t0\nv_2.JPEG\tn01\t1\n", "\xef\xbb\xbfval/v_1.JPEG n02\r\n./val/v_2.JPEG n01\r\n",
        "v_1.JPEG 1\nv_2.JPEG 0\n"}) {
    write_file(file, text);
    const auto listing = list(file);
    EXPECT_EQ(labels_of(listing), "train: 0 1; validation: 1 0") << text;
    EXPECT_TRUE(notes(listing, "/test' has no class directories"));
  }
  write_file(file, "v_1,n02\nv_2,n03\n");
  EXPECT_TRUE(mentions(refusal(file), "n03"));
  write_file(file, "490\n361\n");
  EXPECT_TRUE(mentions(refusal(file), "no line with a file name and a class; its first line is '490'"));
}

TEST_F(ImageFolders, list_names_the_classes_of_a_whole_set) {
  put({"1.jpg", "2.jpg", "3.jpg", "4.jpg"});
  const std::string file = folder_.file("list.csv");
  write_file(file, "id,breed\n1,\"terrier, small\"\n2,pug\n3,pug\n");
  auto listing = list(file);
  EXPECT_EQ(listing.class_names, (Texts{"pug", "terrier, small"}));
  EXPECT_EQ(labels_of(listing), "train: 1 0 0");
  EXPECT_TRUE(notes(listing, "has no label for") && notes(listing, "4.jpg"));
  write_file(file, "1,10\n2,9\n3,0\n4,9\n");
  EXPECT_EQ(list(file).class_names, (Texts{"0", "9", "10"}));
  write_file(file, "1,a\n1,b\n");
  EXPECT_TRUE(mentions(refusal(file), "two classes, 'a' in line 1 and 'b' in line 2"));
}

TEST_F(ImageFolders, line_that_stands_for_two_images_is_refused) {
  put({"train/1.jpg", "test/1.jpg"});
  const std::string file = folder_.file("list.csv");
  write_file(file, "1,a\n");
  EXPECT_TRUE(mentions(refusal(file), "matches both 'train/1.jpg' and 'test/1.jpg'"));
  write_file(file, "train/1,a\n");
  EXPECT_EQ(labels_of(list(file)), "train: 0");
}

TEST(ClassInName, is_what_comes_before_the_number) {
  for (const auto& [file, name] : {std::pair("cat.0.jpg", "cat"),
                                   {"yorkshire_terrier_12.jpg", "yorkshire_terrier"},
                                   {"cat (1).png", "cat"},
                                   {"12.jpg", ""},
                                   {"cat.jpg", ""},
                                   {"", ""}})
    EXPECT_EQ(class_in_name(file), name) << file;
}

}  // namespace
}  // namespace lockstep::data::image_folders_test
