// The roles of columns: labels in lists of images, identifiers and booleans in tables.
#include <set>

#include "data/image/label_list.h"
#include "tests/data/damage.h"
#include "tests/data/text_imports.h"

namespace lockstep::data::columns_test {
namespace {

/// "file=label " for every entry.
std::string listed_labels(const std::string& text, const LabelColumns& columns = {}) {
  const TemporaryFolder folder;
  write_file(folder.file("list"), text);
  const std::set<std::string> images{"a", "b", "7", "8"};
  const LabelList list = read_label_list(folder.file("list"), columns,
                                         [&](const std::string& cell) { return images.contains(cell); });
  std::string result;
  for (const auto& entry : list.entries) result += entry.file + "=" + entry.label + " ";
  return result;
}

TEST(LabelColumn, is_found_in_common_layouts) {
  for (const char* text :
       {"a,NV\nb,MEL\n", "NV a\nMEL  b\n", "image,MEL,NV,UNK\na,0.0,1.0,0.0\nb,1.0,0.0,0.0\n",
        "image;MEL;NV\na;0,0;1,0\nb;1,0;0,0\nTotal;5;9\n",
        "image,age,MEL,NV\na,40,False,TRUE\nb,50,True,false\n",
        "lesion_id,image_id,dx,dx_type\nx,a,NV,h\ny,b,MEL,c\n", ",file,kind\n7,a,NV\n8,b,MEL\n",
        "Title,,\n\nfile,note,Class Name\na,\"x\ny\",NV\nb,z,MEL\n", "file,width,finding\na,3,NV\nb,4,MEL\n",
        "file,finding,doctor\na,NV,x\nb,MEL,y\n", "file label\n1 a NV\n2 b MEL\n"})
    EXPECT_EQ(listed_labels(text), "a=NV b=MEL ") << text;
  EXPECT_EQ(listed_labels("label,id\n8,7\n7,8\n"), "7=8 8=7 ");
  EXPECT_EQ(listed_labels("a,0,0,1\nb,0,1,0\n"), "a=2 b=1 ");
  EXPECT_EQ(listed_labels("a,True\nb,TRUE\n"), "a=True b=True ");
}

TEST(LabelColumn, is_the_second_when_no_other_is_likelier) {
  for (const char* text : {"file,index\na,3\nb,4\n", "image,subject,width\na,3,64\nb,4,32\n",
                           "a 3 0 1\nb 4 1 0\n", "image,grade,blurred,flipped\na,3,1,1\nb,4,0,1\n"})
    EXPECT_EQ(listed_labels(text), "a=3 b=4 ") << text;
}

TEST(LabelColumn, ambiguous_and_multi_label_lists_need_an_option) {
  const std::string ambiguous = "shape,file,colour\nround,a,red\nflat,b,blue\n";
  EXPECT_TRUE(mentions(error_of([&] { listed_labels(ambiguous); }), "'shape', 'colour'"));
  EXPECT_EQ(listed_labels(ambiguous, {.labels = {"colour"}}), "a=red b=blue ");
  EXPECT_EQ(listed_labels(ambiguous, {.file = "2", .labels = {"1"}}), "a=round b=flat ");
  const std::string multi = "file,cat,dog,wet\na,1,0,0\nb,0,1,1\n";
  EXPECT_TRUE(mentions(error_of([&] { listed_labels(multi); }), "line 3"));
  EXPECT_EQ(listed_labels(multi, {.labels = {"cat", "dog"}}), "a=cat b=dog ");
}

TEST(LabelColumn, damaged_lists_are_handled) {
  expect_survives_damage(",file,x,y\n7,a,\"0\",1\n8,b,1,0\n",
                         [](const std::string& text) { listed_labels(text); });
}

class TableColumns : public testing::Test {
 protected:
  Written imported(const std::string& text, const Given& more = {}) {
    write_file(folder_.file("t.csv"), text);
    return run(
        "table",
        with({{"input", folder_.file("t.csv")}, {"target", "y"}, {"output", folder_.file("t.h5")}}, more));
  }
  [[nodiscard]] auto split(const char* name) const { return open_hdf5({folder_.file("t.h5")}, name); }
  [[nodiscard]] std::int64_t features() const { return split("train")->sample()[0].shape.count(); }
  TemporaryFolder folder_;
};

TEST_F(TableColumns, identifiers_are_dropped_or_reported) {
  std::string rows = ",paid,y\n";
  for (int i = 0; i < 40; ++i)
    rows += std::to_string(100 + i * i) + "," + std::to_string(i % 7) + (i < 20 ? ",ill\n" : ",well\n");
  for (const char* name : {"patient_id", "PassengerId", "ID"}) {
    EXPECT_NE(note_with(imported(name + rows), "is an identifier"), "no note");
    EXPECT_EQ(features(), 1);
  }
  const Written year = imported("year" + rows);
  EXPECT_NE(note_with(year, "--leave-out 'year'"), "no note");
  EXPECT_EQ(note_with(year, "paid"), "no note");
  EXPECT_EQ(features(), 2);
  EXPECT_EQ(note_with(imported("ID" + rows, {{"columns", "[ID, paid]"}}), "identifier"), "no note");
  EXPECT_EQ(features(), 2);
}

TEST_F(TableColumns, rising_measurements_remain_features) {
  std::string rows;
  for (int i = 0; i < 40; ++i)
    rows += std::to_string(100 + i * i) + "," + std::to_string(i % 7) + (i < 20 ? ",0\n" : ",1\n");
  for (const char* header : {"index,x,y\n", "Pipe ID (mm),x,y\n"}) {
    imported(header + rows);
    EXPECT_EQ(features(), 2) << header;
  }
  imported(rows, {{"target", "3"}, {"header", "no"}});
  EXPECT_EQ(features(), 2);
  imported(",x,y\n" + rows);  // the index of a filtered pandas table
  EXPECT_EQ(features(), 1);
}

TEST_F(TableColumns, booleans_ignore_letter_case_and_other_words_do_not) {
  write_file(folder_.file("new.csv"), "x,y\nTRUE,YES\nFALSE,NO\n");
  imported("x,y\nTrue,yes\nFalse,no\ntrue,Yes\n", {{"test", folder_.file("new.csv")}});
  EXPECT_EQ(stored<float>(*split("train"), "input"), (std::vector<float>{0, 1, 1, 0, 0, 1}));
  EXPECT_EQ(stored<float>(*split("test"), "input"), (std::vector<float>{0, 1, 1, 0}));
  EXPECT_EQ(split("train")->fact("class_names"), "Yes\nno");
  EXPECT_EQ(stored<std::int32_t>(*split("test"), "label"), (std::vector<std::int32_t>{0, 1}));
  imported("x,y\nNO,a\nNo,b\nNa,a\n", {{"test_fraction", "0"}});
  EXPECT_EQ(features(), 3);
}

}  // namespace
}  // namespace lockstep::data::columns_test
