// Detection sets in the layouts that annotation tools write. Each image has a white rectangle where its box
// is.
#include <algorithm>
#include <filesystem>

#include <gtest/gtest.h>
#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "data/annotations/coco_results.h"
#include "data/annotations/image_targets.h"
#include "data/annotations/original_boxes.h"
#include "data/schema/hdf5_samples.h"
#include "tests/data/damage.h"
#include "tests/data/import/image_files.h"
#include "tests/data/imports.h"

namespace lockstep::data::annotations_test {
namespace {

using Files = std::vector<std::pair<std::string, std::string>>;

/// 20 x 40 pixels, white in rows [4, 12) and columns [12, 24).
std::string marked_image(char orientation = 1) {
  Bytes pixels;
  for (int row = 0; row < 20; ++row)
    for (int col = 0; col < 40; ++col)
      pixels.push_back(row >= 4 && row < 12 && col >= 12 && col < 24 ? 255 : 0);
  return png_file(20, 40, pixels, {.color = PNG_COLOR_TYPE_GRAY, .exif = exif_with(orientation)});
}

std::string voc_file(const std::string& size, const std::string& objects) {
  return "<?xml version='1.0'?>\n<!-- <object> -->\n<annotation "
         "verified=\"a>b\"><filename>old.jpg</filename>" +
         size + "<segmented/>" + objects + "</annotation>";
}

std::string voc_object(const std::string& name, const std::array<double, 4>& box,
                       const std::string& more = "") {
  return fmt::format(
      "<object>{}<name>{}</name><bndbox><xmin>{}</xmin><ymin> {} "
      "</ymin><xmax>{}</xmax><ymax>{}</ymax></bndbox></object>",
      more, name, box[0], box[1], box[2], box[3]);
}

std::string coco_file(const std::string& bbox, int height, int width) {
  return fmt::format(R"({{"images": [{{"id": 5, "file_name": "a.png", "height": {}, "width": {}}}],
      "annotations": [{{"image_id": 5, "category_id": 1, "bbox": {}}}], "categories": [{{"id": 1, "name": "nut"}}]}})",
                     height, width, bbox);
}

class BoxImport : public testing::Test {
 protected:
  /// Replaces the input directory. A file without text is an image.
  void put(const Files& files) const {
    std::filesystem::remove_all(folder_.file("in"));
    for (const auto& [name, text] : files) {
      const std::filesystem::path path = folder_.file("in/" + name);
      std::filesystem::create_directories(path.parent_path());
      write_file(path.string(), text.empty() && name.ends_with(".png") ? marked_image() : text);
    }
  }
  [[nodiscard]] Given settings(const Given& more = {}) const {
    return with({{"input", folder_.file("in")},
                 {"output", output()},
                 {"size", "20"},
                 {"width", "40"},
                 {"channels", "1"}},
                more);
  }
  [[nodiscard]] std::string output() const { return folder_.file("set.h5"); }

  /// "train: [4 12 12 24 nut] []; validation: ...", with a pair of brackets per sample.
  std::string boxes_of(const Files& files, const Given& more = {}) {
    put(files);
    const Written written = run("images", settings(more));
    notes_ = fmt::format("{}", fmt::join(written.notes, "\n"));
    std::string text;
    for (const auto& [split, samples] : written.splits) {
      const auto set = open_hdf5({output()}, split, 0, "");
      const std::string names = set->fact("class_names");
      const std::vector<float> all = stored<float>(*set, "boxes");
      const std::size_t each = all.size() / static_cast<std::size_t>(samples);
      text += (text.empty() ? "" : "; ") + split + ":";
      for (std::size_t first = 0; first < all.size(); first += each) {
        std::vector<std::string> boxes;
        for (const LabelledBox& box : boxes_in(std::span(all).subspan(first, each)))
          boxes.push_back(fmt::format("{:.4g} {:.4g} {:.4g} {:.4g} {}", box.ymin, box.xmin, box.ymax,
                                      box.xmax, split_at(names, "\n")[static_cast<std::size_t>(box.label)]));
        text += fmt::format(" [{}]", fmt::join(boxes, ", "));
      }
    }
    return text;
  }
  void expect_notes(const std::vector<std::string>& parts) const {
    for (const std::string& part : parts)
      EXPECT_NE(notes_.find(part), std::string::npos) << part << "\n" << notes_;
  }
  [[nodiscard]] std::string fact(const std::string& key) const {
    return Hdf5File::open(output()).attribute("/", key).value_or("");
  }

  TemporaryFolder folder_;
  std::string notes_;
};

TEST_F(BoxImport, coco_splits_share_classes_by_name_and_keep_their_ids) {
  const std::string train = R"({"annotations": [
      {"image_id": "x", "category_id": 17, "bbox": [12, 4, 12, 8], "area": NaN},
      {"image_id": "x", "category_id": 3, "bbox": [0, 0, 9, 9], "iscrowd": 1, "segmentation": {"counts": "]}\"\\"}},
      {"image_id": "gone", "category_id": 3, "bbox": [0, 0, 9, 9]}],
    "images": [{"id": "x", "file_name": "C:\\old\\a.png"}, {"id": 2, "file_name": "b.png"}, {"id": 3, "file_name": "c.png"}],
    "categories": [{"id": 17, "name": "nut", "supercategory": "parts"}, {"id": 3, "name": "bolt"},
                   {"id": 0, "name": "parts", "supercategory": "none"}]})";
  EXPECT_EQ(boxes_of({{"train2017/a.png", ""},
                      {"train2017/b.png", ""},
                      {"val2017/a.png", ""},
                      {"val2017/c.png", ""},
                      {"annotations/person_keypoints_train2017.json", coco_file("[1, 1, 2, 2]", 20, 40)},
                      {"annotations/instances_train2017.json", train},
                      {"annotations/instances_val2017.json", coco_file("[30, 10, 20, 5]", 20, 40)}}),
            "train: [4 12 12 24 nut] []; validation: [10 30 15 40 nut]");
  EXPECT_EQ(fact("class_names"), "bolt\nnut");
  expect_notes(
      {"1 crowd", "1 image id(s)", "do not exist: c.png", "are clipped", "skipped", "supercategory"});
  const auto original = read_original_boxes(*open_hdf5({output()}, "train", 0, "")).value();
  EXPECT_EQ(original.images[0].id, "x");
  EXPECT_EQ(original.images[0].ignored.crowds, (std::vector<LabelledBox>{{0, 0, 9, 9, 0}}));
  EXPECT_EQ(original.class_of_category.at("17"), 1);
  EXPECT_EQ(
      read_original_boxes(*open_hdf5({output()}, "validation", 0, "")).value().class_of_category.at("1"), 1);
}

TEST_F(BoxImport, yolo_layouts_and_rows_give_the_same_box) {
  const std::string plain = "1 0.45 0.4 0.3 0.4\r\n", expected = "train: [4 12 12 24 nut] []; validation: []";
  EXPECT_EQ(
      boxes_of({{"train/images/a.png", ""},
                {"train/images/b.png", ""},
                {"valid/images/a.png", ""},
                {"test/images/a.png", ""},
                {"train/labels/a.txt", plain},
                {"valid/labels/a.txt", ""},
                {"data.yaml", "train: ../train/images\nval: ../valid/images\nnames: ['bolt', 'nut']\n"}}),
      expected);
  expect_notes(
      {"without objects (see --unannotated): train/images/b.png", "skipped (see --unannotated): test/"});
  EXPECT_EQ(boxes_of({{"images/day/a.png", ""},
                      {"images/day/b.png", ""},
                      {"images/night/a.png", ""},
                      {"labels/day/a.txt", "1 0.3 0.2 0.6 0.3 0.5 0.6"},
                      {"labels/night/a.txt", "\n"},
                      {"set.yaml", "train: images/day\nval: [images/night]\nnames:\n  1: nut\n  0: bolt\n"}}),
            expected);
  expect_notes({"polygons"});
  EXPECT_EQ(boxes_of({{"obj/a.png", ""},
                      {"obj/b.png", ""},
                      {"obj/c.png", ""},
                      {"obj/a.txt", "1 0.45 0.4 0.3 0.4 0.9"},
                      {"obj.names", "bolt\nnut\n"},
                      {"train.txt", "data/obj/a.png\ndata/obj/b.png\n"},
                      {"valid.txt", "data/obj/c.png"}}),
            expected);
  expect_notes({"confidence"});
  EXPECT_EQ(boxes_of({{"a.png", ""}, {"a.txt", plain}}, {{"class_names", "[bolt, nut]"}}),
            "train: [4 12 12 24 nut]");
  EXPECT_EQ(boxes_of({{"images/a.png", ""}, {"labels/a.txt", plain}, {"classes.txt", "bolt\nnut"}},
                     {{"input", folder_.file("in/images")}}),
            "train: [4 12 12 24 nut]");
}

TEST_F(BoxImport, yolo_class_without_a_name_is_rejected) {
  put({{"images/a.png", ""}, {"labels/a.txt", "2 0.45 0.4 0.3 0.4"}, {"classes.txt", "bolt\nnut"}});
  const std::string message = refused("images", settings()).what();
  EXPECT_NE(message.find("the class is 2, but the classes are 0 to 1"), std::string::npos) << message;
}

TEST_F(BoxImport, voc_counts_from_one_and_ignores_parts) {
  const std::string part =
      "<difficult>1</difficult><part><name>hand</name><bndbox><xmin>1</xmin></bndbox></part>";
  const Files files{{"VOC/JPEGImages/a.png", ""},
                    {"VOC/JPEGImages/b.png", ""},
                    {"VOC/SegmentationClass/a.png", ""},
                    {"VOC/Annotations/a.xml", voc_file("<size><width>0</width></size>",
                                                       voc_object("R&amp;D &#xe9;", {13, 5, 24, 12}, part))},
                    {"VOC/Annotations/b.xml", voc_file("", voc_object("<![CDATA[<x>]]>", {1.5, 1, 4, 4}))},
                    {"VOC/ImageSets/Main/trainval.txt", "a\nb\n"},
                    {"VOC/ImageSets/Main/train_train.txt", "b\n"},
                    {"VOC/ImageSets/Main/val.txt", "b\n"}};
  EXPECT_EQ(boxes_of(files), "train: [4 12 12 24 R&D \xc3\xa9]; validation: [0 0.5 4 4 <x>]");
  expect_notes({"1-based", "difficult are kept", "<filename>"});
  EXPECT_EQ(boxes_of(files, {{"skip_difficult", "true"}, {"box_coordinates", "exclusive"}}),
            "train: []; validation: [1 1.5 4 4 <x>]");
  EXPECT_EQ(boxes_of({{"a.png", ""}, {"a.xml", voc_file("", voc_object("nut", {0, 4, 24, 12}))}}),
            "train: [4 0 12 24 nut]");
}

TEST_F(BoxImport, difficult_objects_are_stored_for_evaluation_even_if_training_skips_them) {
  const Files files{
      {"a.png", ""},
      {"a.xml", voc_file("", voc_object("nut", {0, 0, 4, 4}) +
                                 voc_object("nut", {12, 4, 24, 12}, "<difficult>1</difficult>"))}};
  for (const char* skips : {"false", "true"}) {
    (void)boxes_of(files, {{"skip_difficult", skips}, {"size", "10"}, {"width", "20"}});
    const auto set = open_hdf5({output()}, "train", 0, "");
    EXPECT_EQ(read_ignored_boxes(*set).at(0).difficult, (std::vector<LabelledBox>{{2, 6, 6, 12, 0}}));
    const OriginalImage original = read_original_boxes(*set).value().images.at(0);
    EXPECT_EQ(original.ignored.difficult, (std::vector<LabelledBox>{{4, 12, 12, 24, 0}}));
    EXPECT_EQ(original.boxes.size(), 1U);
  }
}

TEST_F(BoxImport, duplicate_boxes_are_treated_as_the_tools_of_their_format_treat_them) {
  const std::string row = "0 0.45 0.4 0.3 0.4\n", object = voc_object("nut", {0, 4, 24, 12});
  EXPECT_EQ(boxes_of({{"a.png", ""}, {"a.txt", row + "1 0.45 0.4 0.3 0.4\n" + row}}),
            "train: [4 12 12 24 0, 4 12 12 24 1]");
  expect_notes({"duplicate boxes, which are dropped"});
  EXPECT_EQ(boxes_of({{"a.png", ""}, {"boxes.csv", "a.png,12,4,24,12,nut\na.png,12,4,24,12,nut\n"}}),
            "train: [4 12 12 24 nut]");
  EXPECT_EQ(boxes_of({{"a.png", ""}, {"a.xml", voc_file("", object + object)}}),
            "train: [4 0 12 24 nut, 4 0 12 24 nut]");
  expect_notes({"duplicate boxes, which count"});
}

TEST_F(BoxImport, ids_identify_classes_within_a_file) {
  const auto coco = [](const std::string& image, const std::string& categories) {
    return fmt::format(R"({{"images": [{{"id": 1, "file_name": "{}"}}], "categories": [{}], "annotations": [
        {{"image_id": 1, "category_id": 1, "bbox": [0, 0, 4, 4]}},
        {{"image_id": 1, "category_id": 2, "bbox": [0, 0, 0, 0], "segmentation": [[8, 8, 9, 8, 9, 9]]}}]}})",
                       image, categories);
  };
  const Files cranes{
      {"a.png", ""},
      {"b.png", ""},
      {"train.json", coco("a.png", R"({"id": 1, "name": "crane"}, {"id": 2, "name": "crane"})")},
      {"val.json", coco("b.png", "")}};
  EXPECT_EQ(
      boxes_of(cranes),
      "train: [0 0 4 4 crane (1), 8 8 9 9 crane (2)]; validation: [0 0 4 4 crane (1), 8 8 9 9 crane (2)]");
  (void)boxes_of(cranes, {{"class_names", "[crane]"}});
  EXPECT_EQ(fact("class_names"), "crane");
  (void)boxes_of(
      {{"a.png", ""}, {"a.json", coco("a.png", R"({"id": 1, "name": "cat"}, {"id": 2, "name": "Cat"})")}});
  EXPECT_EQ(fact("class_names"), "cat\nCat");
  expect_notes({"stay separate classes: 'cat' and 'Cat'"});
  (void)boxes_of({{"a.png", ""}, {"a.txt", "1 0.45 0.4 0.3 0.4"}}, {{"class_names", "[crane, crane]"}});
  EXPECT_EQ(stored<float>(*open_hdf5({output()}, "train", 0, ""), "boxes").at(4), 1);
}

TEST_F(BoxImport, names_without_ids_are_one_class_in_any_case) {
  std::string table;
  for (int x = 0; const char* name : {"CAT", "Cat", "Cat", "cat.", "a", "A"})
    table += fmt::format("a.png,{},4,24,12,{}\n", x++, name);
  const Files files{{"a.png", ""}, {"boxes.csv", table}};
  (void)boxes_of(files);
  EXPECT_EQ(fact("class_names"), "A\nCat\na\ncat.");
  expect_notes({"read 'CAT' as 'Cat'", "'Cat' and 'cat.'", "'a' and 'A'"});
  (void)boxes_of(files, {{"class_names", "[CAT, Cat, cat., a, A]"}});
  EXPECT_EQ(notes_.find("are one class"), std::string::npos) << notes_;
  EXPECT_EQ(stored<float>(*open_hdf5({output()}, "train", 0, ""), "boxes").at(9), 1);
}

TEST_F(BoxImport, tables_are_read_by_their_headers_or_values) {
  for (const char* table :
       {"filename,width,height,class,xmin,ymin,xmax,ymax\na.png,40,20,nut,12,4,24,12\nb.png,40,20,,,,,\n",
        "cell_type,XMin,XMax,YMin,YMax,ImageID\nnut,0.3,0.6,0.2,0.6,a\n,,,,,b\n",
        "image;x;y;w;h;label\na.png;12,000;4,0;12;8;nut\nb.png;;;;;\n",
        "path\tx0\ty0\tx1\ty1\tname\n/old/a.png\t12\t4\t24\t12\tnut\n/old/b.png\n",
        "img,label,x,y,width,height\na.png,nut,0.45,0.4,0.3,0.4\nb.png,,,,,\n",
        "img,label,width,height,bbox_x,bbox_y,bbox_width,bbox_height\na.png,nut,40,20,12,4,12,8\nb.png\n",
        "image_id,class,bbox\na,nut,\"[12.0, 4.0, 12.0, 8.0]\"\nb,,[]\n",
        "a.png,12,4,24,12,nut\nb.png,,,,,\n"})
    EXPECT_EQ(boxes_of({{"a.png", ""}, {"b.png", ""}, {"boxes.csv", table}}), "train: [4 12 12 24 nut] []")
        << table;
  EXPECT_EQ(boxes_of({{"a.png", ""}, {"boxes.csv", "a.png,4,12,8,12,nut\n"}},
                     {{"box_columns", "[ymin, xmin, height, width]"}}),
            "train: [4 12 12 24 nut]");
}

TEST_F(BoxImport, boxes_cover_their_objects_under_every_orientation_and_fit) {
  for (char orientation = 1; orientation <= 8; ++orientation) {
    for (const auto& [fit, height, width] :
         {std::tuple("crop", 20, 20), {"crop", 40, 20}, {"pad", 60, 40}, {"stretch", 20, 40}}) {
      // For these, the stated size cannot show that the boxes are not upright.
      const std::array<const char*, 4> upright{"[12, 4, 12, 8]", "[16, 4, 12, 8]", "[16, 8, 12, 8]",
                                               "[12, 8, 12, 8]"};
      put({{"a.png", marked_image(orientation)},
           {"a.json", coco_file(upright.at(orientation <= 4 ? static_cast<std::size_t>(orientation - 1) : 0),
                                20, 40)}});
      (void)run("images",
                settings({{"fit", fit}, {"size", std::to_string(height)}, {"width", std::to_string(width)}}));
      const auto set = open_hdf5({output()}, "train", 0, "");
      const LabelledBox box = boxes_in(stored<float>(*set, "boxes")).at(0);
      int wrong = 0;
      for (int at = 0; const std::uint8_t pixel : stored<std::uint8_t>(*set, "image")) {
        const int row = at / width, col = at++ % width;
        const float y = static_cast<float>(row) + 0.5F, x = static_cast<float>(col) + 0.5F;
        wrong += (pixel > 127) != (y > box.ymin && y < box.ymax && x > box.xmin && x < box.xmax) ? 1 : 0;
      }
      EXPECT_EQ(wrong, 0) << "orientation " << int{orientation} << ", " << fit << " to " << height << " x "
                          << width;
    }
  }
}

TEST_F(BoxImport, a_stated_size_counts_only_if_the_boxes_need_it) {
  EXPECT_EQ(boxes_of({{"a.png", ""}, {"a.json", coco_file("[36, 12, 36, 24]", 60, 120)}}),
            "train: [4 12 12 24 nut]");
  expect_notes({"rescaled"});
  EXPECT_EQ(boxes_of({{"a.png", ""}, {"a.json", coco_file("[12, 4, 12, 8]", 500, 500)}}),
            "train: [4 12 12 24 nut]");
  expect_notes({"actual image"});
  EXPECT_EQ(boxes_of({{"a.png", ""}, {"a.json", coco_file("[0, 4, 8, 8]", 20, 40)}}, {{"width", "20"}}),
            "train: []");
  expect_notes({"outside the centre crop"});
}

TEST_F(BoxImport, classification_sets_keep_their_labels) {
  const Files images{{"cat/a.png", ""}, {"cat/b.png", ""}, {"dog/c.png", ""}};
  const auto tensors_with = [&](const Files& more, const Given& given = {}) {
    put(with(images, more));
    notes_ = fmt::format("{}", fmt::join(run("images", settings(given)).notes, "\n"));
    return fmt::format("{}", fmt::join(Hdf5File::open(output()).datasets("/train"), " "));
  };
  const std::string one = "file,x1,y1,x2,y2,class\na,1,1,5,5,0\nb,1,1,5,5,0\nc,1,1,5,5,1\n";
  EXPECT_EQ(tensors_with({{"gt.csv", one}}), "boxes image label");
  EXPECT_EQ(fact("class_names"), "cat\ndog");
  EXPECT_EQ(tensors_with({{"gt.csv", one + "c,2,2,6,6,0\n"}}), "image label");
  expect_notes({"--task boxes"});
  EXPECT_EQ(tensors_with({{"gt.csv", one + "c,2,2,6,6,0\n"}}, {{"task", "boxes"}}), "boxes image");
  EXPECT_EQ(tensors_with({{"annotations.xml", "<annotations></annotations>"}}), "image label");
  expect_notes({"CVAT"});
  std::filesystem::remove(output());
  const std::string row = "0 0.5 0.5 0.2 0.2";
  put(with(images,
           {{"cat/a.txt", row}, {"dog/c.txt", row}, {"cat/classes.txt", "cat"}, {"dog/classes.txt", "dog"}}));
  EXPECT_NE(std::string(refused("images", settings({{"task", "boxes"}})).what()).find("class 0 is 'cat'"),
            std::string::npos);
  EXPECT_EQ(tensors_with({{"gt.csv", one}}, {{"task", "classes"}}), "image label");
  EXPECT_EQ(tensors_with({{"cat/a.txt", "0 0.5 0.5 0.2 0.2"}}), "image label");
  expect_notes({"--task boxes"});
  EXPECT_EQ(tensors_with({{"cat/a.txt", "a cat"}, {"cat/b.txt", "2 cats"}, {"info.json", "{"}}),
            "image label");
  expect_notes({"no boxes in a known format"});
  EXPECT_EQ(tensors_with({{"gt.csv", "a,0,0,1,1,0\nb,0,0,1,1,1\nc,0,1,0,0,0\n"}}), "image label");
}

TEST_F(BoxImport, malformed_annotations_are_rejected_with_their_place) {
  for (const auto& [name, text, part] : std::vector<std::array<std::string, 3>>{
           {"a.txt", "0 0.5 0.5 0.1 0.1\n0 0.5 0.5", "a.txt', line 2"},
           {"a.txt", "1e9 0.5 0.5 0.1 0.1", "a.txt', line 1"},
           {"a.txt", "0 18 8 12 8", "outside their images"},
           {"a.xml", "<annotation>\n<object></annotation>", "a.xml', line 2"},
           {"a.json", coco_file("[1, 1, 2, 2]", 20, 40).substr(0, 100), "ends inside"},
           {"a.csv", "file,x1,y1,x2,y2\na,1,1,5,5\na,1,one,5,5", "a.csv', row 3"},
           {"a.csv", "file,x1,y1,x2,y2\na,9,9,5,5\na,8,8,5,5", "minimum greater"}}) {
    put({{"a.png", ""}, {name, text}});
    const Error error = refused("images", settings());
    EXPECT_EQ(error.fault(), Fault::data);
    EXPECT_NE(std::string(error.what()).find(part), std::string::npos) << error.what();
  }
}

TEST_F(BoxImport, damaged_annotations_are_read_or_rejected) {
  const Options options =
      Options::of(tool_named(importers(), "importer", "images").settings, settings({{"task", "boxes"}}));
  for (const auto& file : Files{{"a.json", coco_file("[12, 4, 12, 8]", 20, 40)},
                                {"a.xml", voc_file("", voc_object("&#65;&lt;", {1, 2, 3, 4}))},
                                {"a.txt", "1 0.45 0.4 0.3 0.4\n0 0.3 0.2 0.6 0.3 0.5 0.6\n"},
                                {"a.csv", "file;x;y;w;h;class\na.png;1,5;2;3;4;\"nut\"\n"}}) {
    put({{"a.png", ""}});
    expect_survives_damage(file.second, [&](const std::string& bytes) {
      write_file(folder_.file("in/" + file.first), bytes);
      (void)list_image_targets(options);
    });
  }
  expect_survives_damage(R"([{"image_id": 1, "category_id": "a", "bbox": [1, 2, 3.5, 4], "score": 0.5}])",
                         [&](const std::string& bytes) {
                           write_file(folder_.file("results.json"), bytes);
                           read_coco_results(folder_.file("results.json"), [](const CocoResult&) {});
                         });
}

}  // namespace
}  // namespace lockstep::data::annotations_test
