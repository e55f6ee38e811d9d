// Tables as people and spreadsheets save them: the same samples from every form, and refusals that name row
// and column where a form leaves open what is meant.
#include "core/random.h"
#include "data/numbers.h"
#include "data/table/cells.h"
#include "data/table/schema.h"
#include "tests/data/imports.h"
#include "tests/support/refusal.h"

namespace lockstep::data::table_test {
namespace {

constexpr const char* kPlain = "size,colour,kind\n1.5,red,a\n2.5,blue,b\n3.5,red,b\n2.5,blue,a\n";

Given settings(const TemporaryFolder& folder, const Given& more = {}) {
  return with({{"input", folder.file("t.csv")},
               {"output", folder.file("t.h5")},
               {"target", "kind"},
               {"test_fraction", "0"}},
              more);
}

/// What a training reads of a table.
struct Samples {
  std::vector<float> inputs;
  std::vector<std::int32_t> labels;
  bool operator==(const Samples&) const = default;
};

Samples import(const std::string& text, const Given& more = {}) {
  const TemporaryFolder folder;
  write_file(folder.file("t.csv"), text);
  (void)run("table", settings(folder, more));
  const auto set = open_samples({folder.file("t.h5")}, "train", {.settings = loader_options()});
  return {stored<float>(*set, "input"), stored<std::int32_t>(*set, "label")};
}

void expect_refused(const std::string& text, const std::vector<std::string>& words, const Given& more = {}) {
  const TemporaryFolder folder;
  write_file(folder.file("t.csv"), text);
  expect_error(Fault::data, words, [&] {
    (void)refused("table", settings(folder, more)), (void)run("table", settings(folder, more));
  });
}

/// Every character as two bytes.
std::string utf16(const std::string& ascii, const char* mark) {
  std::string wide(mark, 2);
  for (const char c : ascii) wide += mark[0] == '\xff' ? std::string{c, '\0'} : std::string{'\0', c};
  return wide;
}

TEST(Table, numbers_are_standardised_and_words_are_a_one_among_zeros) {
  const float far = std::sqrt(2.0F);
  EXPECT_EQ(import(kPlain), (Samples{{-far, 0, 1, 0, 1, 0, far, 0, 1, 0, 1, 0}, {0, 1, 1, 0}}));
}

TEST(Table, every_form_gives_the_same_samples) {
  const Samples plain = import(kPlain);
  const std::string semicolons = "size;colour;kind\n1,5;red;a\n2,5;blue;b\n3,5;red;b\n2,5;blue;a\n";
  std::string tabs = kPlain, spaces = kPlain, windows, many_comments;
  std::ranges::replace(spaces, ',', ' ');
  for (int line = 0; line < 150; ++line) many_comments += "# remark\n";
  std::ranges::replace(tabs, ',', '\t');
  for (const char c : std::string(kPlain)) windows += c == '\n' ? "\r\n" : std::string(1, c);
  const std::pair<const char*, std::string> forms[] = {
      {"semicolons and decimal commas", semicolons},
      {"tabs", tabs},
      {"Windows' line ends", windows},
      {"no last line end", std::string(kPlain, std::string(kPlain).size() - 1)},
      {"byte-order mark", "\xef\xbb\xbf" + std::string(kPlain)},
      {"UTF-16, little-endian", utf16(kPlain, "\xff\xfe")},
      {"UTF-16, big-endian", utf16(semicolons, "\xfe\xff")},
      {"Excel's word on the delimiter", "sep=;\n" + semicolons},
      {"title and blank rows", "Sizes of 2024,,\n,,\n" + std::string(kPlain) + "\n,,\n"},
      {"quotes and blanks",
       "\"size\", \"colour\", \"kind\"\n\"1.5\", red, \"a\"\n 2.5,\"blue\",b\n3.5,red ,b\n2.5,\"blue\",a\n"},
      {"numbers of rows", "id,size,colour,kind\n1,1.5,red,a\n2,2.5,blue,b\n3,3.5,red,b\n4,2.5,blue,a\n"},
      {"aligned with spaces",
       "  size  colour kind\n   1.5  red \t a \n   2.5 \"blue\"  b\n3.5 red b\n2.5 blue a\n"},
      {"a title that names the target", "By kind\n" + spaces},
      {"comments", "# 5\" pipes, \"by kind\n\n# a, b, kind\n" + std::string(kPlain)},
      {"many comments", std::string(300, '#') + "\n" + many_comments + spaces},
      {"names in a comment", "# kind is text\n# " + spaces},
      {"names in a comment before others", "#" + spaces.substr(0, 17) + "# mm - -\n" + spaces.substr(17)},
      {"names as numpy.savetxt writes them", "# " + std::string(kPlain)},
      {"names in capitals", "SIZE,COLOUR,KIND" + std::string(kPlain).substr(16)},
  };
  for (const auto& [name, text] : forms) EXPECT_EQ(import(text), plain) << name;
  EXPECT_EQ(import(std::string(kPlain).substr(17), {{"target", "3"}}), plain) << "no names";
  EXPECT_EQ(import(semicolons.substr(17), {{"target", "3"}}), plain) << "a cell of 3 is no name";
  EXPECT_EQ(import("# a remark\n1,5 red a\n2,5 blue b\n3,5 red b\n2,5 blue a\n", {{"target", "3"}}), plain);
  EXPECT_NE(import("size,colour,kind\n1.5,red,a\n2.5,blue,b\n3.5,red,b\n9.5,blue,a\n"), plain) << "9.5";
  const std::string hex = "#f00,1.5,a\n#0f0,2.5,b\n", whole = "colour,size,kind\n" + hex + hex;
  for (const std::string header : {"#colour,size,kind\n", "# colour,size,kind\n"})
    EXPECT_EQ(import(header + hex + "# a comment between samples\n" + hex), import(whole)) << header;
  EXPECT_EQ(import(hex + "# a comment between samples\n" + hex, {{"target", "3"}}), import(whole));
}

TEST(Table, legacy_code_pages_are_named_or_refused) {
  const std::string text = "size,kind\n1,gr\xfcn\n2,rot\n1,rot\n";
  expect_refused(text, {"not UTF-8", "line 2"});
  EXPECT_EQ(import(text, {{"encoding", "windows-1252"}}).labels, (std::vector<std::int32_t>{0, 1, 1}));
}

TEST(Table, what_may_mean_two_things_is_asked) {
  expect_refused("size,kind\n1.234,a\n2.345,b\n",
                 {"row 2", "'size'", "1.234 with a decimal point", "1234 with"});
  const Samples told = import("size,kind\n1.234,a\n2.345,b\n", {{"decimal", "comma"}});
  EXPECT_EQ(told.labels.size(), 2U);
  // Another column tells.
  EXPECT_EQ(import("size,more,kind\n1.234,0.5,a\n2.345,0.5,b\n").inputs, (std::vector<float>{-1, 1}));
  expect_refused("p,x\ne,y\np,y\n", {"row 1", "is a header"}, {{"target", "1"}});
}

struct Slip {
  const char* text;
  std::vector<std::string> named;
};

TEST(Table, refusals_name_row_and_column) {
  const Slip slips[] = {
      {"size,kind\n1,a\n2,b\nthree,a\n4,b\n", {"row 4", "'size'", "'three'"}},
      {"size,kind\n1.5,a\n2.5,b\n3,5,a\n", {"row 4", "3 cells", "2 columns"}},
      {"size,colour,kind\n1,red,a\n2,b\n", {"row 3", "2 cells", "'kind' is missing"}},
      {"size,kind\n1,a\n2,\"b\n3,a\n", {"row 3", "column 2", "never closed"}},
      {"size,kind\n1,a\n2,\"b\" c\n", {"row 3", "column 2", "closing quote"}},
      {"size,kin\n1,a\n2,b\n", {"no column 'kind'"}},
      {"size,kind\n1,a\n2,a\n", {"'kind'", "nothing to learn"}},
      {"name,kind\n,a\n,b\n", {"no usable feature column"}},
      {"# 1 size mm\n# 2 kind text\n# 3 colour text\n1 a red\n2 b red\n", {"no column 'kind'"}},
      {"size kind\n1 a\n2 b c\n3 a\n", {"row 3", "3 cells"}},
      {"the kind,size\na,1\nb,2\n", {"no column 'kind'"}},
      {"", {"t.csv"}},
  };
  for (const Slip& slip : slips) expect_refused(slip.text, slip.named);
}

TEST(Table, cells_that_say_nothing_become_the_mean_and_a_feature) {
  EXPECT_EQ(import("size,kind\n1,a\n3,b\nNA,a\n,b\n").inputs, (std::vector<float>{-1, 0, 1, 0, 0, 1, 0, 1}));
}

TEST(Table, rows_without_a_target_are_left_out_and_told) {
  const TemporaryFolder folder;
  write_file(folder.file("t.csv"), "size,kind\n1,a\n3,b\n7,\n");
  const Written written = run("table", settings(folder));
  EXPECT_EQ(written.splits, (Splits{{"train", 2}}));
  ASSERT_EQ(written.notes.size(), 1U);
  EXPECT_NE(written.notes.front().find("row 4"), std::string::npos) << written.notes.front();
}

TEST(Table, sums_below_a_table_change_nothing) {
  EXPECT_EQ(import(std::string(kPlain) + "10,,\n"), import(kPlain));
  EXPECT_NE(import(std::string(kPlain) + "10,red,a\n"), import(kPlain));
}

TEST(Table, dates_are_words_and_a_note_says_so) {
  const TemporaryFolder folder;
  write_file(folder.file("t.csv"), "day,kind\n2024-05-01,a\n2024-05-02 10:30,b\n");
  const Written written = run("table", settings(folder));
  ASSERT_EQ(written.notes.size(), 1U);
  EXPECT_NE(written.notes.front().find("dates such as '2024-05-01'"), std::string::npos);
  for (const char* date : {"1.5.24", "5/1/2024", "2024-05-01T00:00"})
    EXPECT_TRUE(looks_like_date(date)) << date;
  for (const char* other : {"1.5", "1.5.", "2024-05-xx", "1.2.3.4", "12345-1-1", ""})
    EXPECT_FALSE(looks_like_date(other)) << other;
}

/// The first of at most `most` notes of an import of `text`, or "".
std::string note_on(const std::string& text, std::size_t most = 1) {
  const TemporaryFolder folder;
  write_file(folder.file("t.csv"), text);
  const Written written = run("table", settings(folder));
  EXPECT_LE(written.notes.size(), most);
  return written.notes.empty() ? "" : written.notes.front();
}

TEST(Table, numbers_with_units_are_words_and_a_note_says_so) {
  for (const char* cells : {"1.5 kg,a\n2.5 kg,b\n", "$15,a\n$2500,b\n", "15%,a\n-2%,b\n"})
    EXPECT_NE(note_on(std::string("size,kind\n") + cells).find("'size' contains numbers with '"),
              std::string::npos)
        << cells;
  for (const char* cells : {"1 kg,a\n2 lb,b\n", "A1,a\nA2,b\n", "5-9,a\n10-14,b\n"})
    EXPECT_EQ(note_on(std::string("size,kind\n") + cells), "") << cells;
}

TEST(Table, words_that_look_alike_are_told) {
  for (const char* other : {"caf\xc3\xa9", "Cafe\xcc\x81.", "cafe\xcc\x81"})
    EXPECT_NE(
        note_on(std::string("place,kind\nCafe\xcc\x81,a\n") + other + ",b\n").find("different categories"),
        std::string::npos)
        << other;
  EXPECT_EQ(note_on("place,kind\nM\xc3\xbcller,a\nM\xc3\xb6ller,b\n"), "");
}

TEST(Table, invisible_characters_do_not_change_names_numbers_or_categories) {
  EXPECT_EQ(
      import(
          "size,colour,kind\u00a0\n1.5\u00a0,red\u200b,a\n2.5,blue,\ufeffb\n3.5,red,b\n2.5,\u3000blue,a\n"),
      import(kPlain));
  EXPECT_EQ(import("size,kind\n1,cat\n2,\uff43\uff41\uff54\n3,dog\n").labels,
            (std::vector<std::int32_t>{0, 0, 1}));
  EXPECT_EQ(import("size,kind\n1,a\n\u00a0,b\n5,a\n"), import("size,kind\n1,a\n,b\n5,a\n"));
  EXPECT_EQ(
      note_on("place,kind\nNew\u00a0York,a\nNew York,b\nBern,a\n"),
      "column 'place': 'New<U+00A0>York' and 'New York' differ only in invisible characters or Unicode form, "
      "and are treated as one category");
}

TEST(Table, a_header_or_a_sample_may_begin_with_a_hash) {
  const Samples expected = import("size,kind\n1,a\n3,b\n");
  for (const char* header : {"#,kind\n", "# of rooms,kind\n", "#rooms,kind\n"})
    EXPECT_EQ(import(std::string(header) + "1,a\n3,b\n"), expected) << header;
  EXPECT_EQ(import("# unit kind\n1 m a\n3 m b\n"), expected);
  EXPECT_EQ(import("1, a\n3, b\n", {{"target", "2"}}), expected);
  EXPECT_EQ(import("#f00,1,a\n#0f0,2,b\n", {{"target", "3"}}).labels, (std::vector<std::int32_t>{0, 1}));
  EXPECT_EQ(import("#tag,kind\n#x,a\ny,b\n# z,a\n").labels, (std::vector<std::int32_t>{0, 1, 0}));
  EXPECT_NE(note_on("# sizes\n# size kind\n1 a\n3 b\n").find("row 2 is the header"), std::string::npos);
}

TEST(Table, declared_codes_are_missing_values_in_any_spelling) {
  const Samples blank = import("size,kind\n1,a\n3,b\n,a\n,b\n,b\n5,\n");
  const Given codes{{"missing", "[-200, n.d.]"}};
  EXPECT_EQ(import("size,kind\n1,a\n3,b\n-200,a\n-200.000,b\nn.d.,b\n5,-200\n", codes), blank);
  EXPECT_EQ(import("size;kind\n1,0;a\n3,0;b\n-200,000;a\n-2e2;b\nn.d.;b\n5;-200\n", codes), blank);
  EXPECT_EQ(import("size;kind\n1,5;a\n-200.000;b\n", codes).inputs, (std::vector<float>{1, -1}));
}

TEST(Table, a_value_far_from_all_others_is_told) {
  const auto table = [](const std::vector<int>& codes, int cells, int values) {
    std::string text = "size,kind\n";
    for (int i = 0; i < 200; ++i) text += std::to_string(i * 7 % values) + (i % 2 == 0 ? ",a\n" : ",b\n");
    for (int i = 0; i < cells; ++i)
      for (const int code : codes) text += std::to_string(code) + ",a\n";
    return text;
  };
  EXPECT_NE(note_on(table({-9999}, 20, 50)).find("has -9999 in 20 cells"), std::string::npos);
  EXPECT_NE(note_on(table({99}, 3, 5)).find("--missing 99"), std::string::npos);
  EXPECT_NE(note_on(table({-9999}, 20, 50) + "-8888,a\n9999,b\n", 3).find("-9999"), std::string::npos);
  std::string two = "size,age,kind\n";
  for (int i = 0; i < 200; ++i)
    two += std::to_string(i < 10 ? -999 : i % 50) + "," + std::to_string(i > 190 ? -999 : i % 40) +
           (i % 2 == 0 ? ",a\n" : ",b\n");
  EXPECT_NE(note_on(two).find("'size' has -999 in 10 cells, far from its other values (also in 1 more"),
            std::string::npos);
  EXPECT_NE(note_on(table({-999}, 1, 50)).find("has -999 in 1 cell,"), std::string::npos);
  for (const std::string& ordinary : {table({100}, 1, 50), table({60}, 20, 50), table({4}, 20, 2)})
    EXPECT_EQ(note_on(ordinary), "");
}

/// A search through all names for each column would take minutes.
TEST(Table, a_wide_test_table_may_spell_and_order_its_columns_differently) {
  const TemporaryFolder folder;
  constexpr int kColumns = 20'000;
  std::string names, low, high, record = R"({"kind": "a")";
  for (int i = 0; i < kColumns; ++i) {
    names += "g" + std::to_string(i) + ",", low += "0,", high += "2,";
    record += ", \"G" + std::to_string(kColumns - 1 - i) + (i == 0 ? "\": 2" : "\": 1");
  }
  write_file(folder.file("t.csv"), names + "kind\n" + low + "a\n" + high + "b\n");
  write_file(folder.file("u.jsonl"), record + "}\n");
  (void)run("table", settings(folder, {{"test", folder.file("u.jsonl")}}));
  std::vector<float> expected(kColumns);
  expected.back() = 1;
  EXPECT_EQ(stored<float>(*open_hdf5({folder.file("t.h5")}, "test"), "input"), expected);
}

TEST(Table, a_row_is_bounded_in_bytes_and_in_cells) {
  const TemporaryFolder folder;
  const auto expect_rejected = [&](const std::string& row, const std::string& reason) {
    write_file(folder.file("t.csv"), "a,b\n" + row);
    CellReader reader(folder.file("t.csv"), "binary", ',');
    std::vector<std::string> cells;
    ASSERT_TRUE(reader.next(cells));
    expect_error(Fault::data, {"row 2", reason}, [&] { (void)reader.next(cells); });
  };
  expect_rejected(std::string(std::size_t{17} << 20, '1'), "does not end within 16 MiB");
  expect_rejected('"' + std::string(std::size_t{17} << 20, '1') + '"', "does not end within 16 MiB");
  expect_rejected(std::string(1'000'000, ','), "more than 1000000 cells");
}

TEST(Table, test_rows_have_no_part_in_the_means) {
  const TemporaryFolder folder;
  std::string text = "size,kind\n";
  for (int i = 0; i < 500; ++i) text += std::to_string(i * i % 97) + (i % 2 == 0 ? ",a\n" : ",b\n");
  write_file(folder.file("t.csv"), text);
  const Written written = run("table", settings(folder, {{"test_fraction", "0.3"}}));
  ASSERT_EQ(written.splits.size(), 2U);
  EXPECT_EQ(written.splits[0].second + written.splits[1].second, 500);
  EXPECT_NEAR(static_cast<double>(written.splits[1].second), 150, 40);
  double sums[2] = {0, 0};
  for (int split = 0; split < 2; ++split) {
    const auto set = open_hdf5({folder.file("t.h5")}, split == 0 ? "train" : "test");
    for (const float value : stored<float>(*set, "input")) sums[split] += static_cast<double>(value);
  }
  EXPECT_NEAR(sums[0], 0, 1e-3);
  EXPECT_GT(std::abs(sums[1]), 1e-2);
}

TEST(Table, a_test_table_is_read_by_the_words_of_the_first) {
  const TemporaryFolder folder;
  write_file(folder.file("t.csv"), kPlain);
  write_file(folder.file("u.csv"), "kind;colour;size\nb;red;3,5\n");
  (void)run("table", settings(folder, {{"test", folder.file("u.csv")}}));
  const auto set = open_hdf5({folder.file("t.h5")}, "test");
  EXPECT_EQ(stored<std::int32_t>(*set, "label"), std::vector<std::int32_t>{1});
  EXPECT_EQ(stored<float>(*set, "input"), (std::vector<float>{std::sqrt(2.0F), 0, 1}));
  write_file(folder.file("t.csv"), "month,kind\n3.0,a\n4.0,b\n");  // as pandas writes months with gaps
  write_file(folder.file("u.csv"), "month,kind\n4,b\n");
  (void)run("table", settings(folder, {{"test", folder.file("u.csv")}, {"categories", "[month]"}}));
  EXPECT_EQ(stored<float>(*open_hdf5({folder.file("t.h5")}, "test"), "input"), (std::vector<float>{0, 1}));
}

TEST(Table, numbers_to_predict_are_standardised_and_said_in_their_own_units) {
  const TemporaryFolder folder;
  write_file(folder.file("t.csv"), "size,price\n1,100.5\n2,300.5\n");
  (void)run("table", settings(folder, {{"target", "price"}}));
  const auto set = open_samples({folder.file("t.h5")}, "train",
                                {.settings = loader_options(), .targets = Targets::numbers});
  EXPECT_EQ(stored<float>(*set, "target"), (std::vector<float>{-1, 1}));
  const LoaderSpec spec = describe_samples(*set, loader_options(), true);
  EXPECT_EQ(spec.target_scale, std::vector<double>{100});
  EXPECT_EQ(spec.target_offset, std::vector<double>{200.5});
}

TEST(Table, schema_comes_back_from_its_text) {
  const TableSchema schema{
      .inputs = {{.name = "a\"b", .decimal = ',', .mean = 0.1, .deviation = 3, .gaps = true},
                 {.name = "c", .words = {"", "x"}}},
      .target = {.name = "t", .words = {"no", "yes"}},
      .named = false,
      .columns = 4};
  const TableSchema back = TableSchema::from_text(schema.to_text(), "a test");
  EXPECT_EQ(back.to_text(), schema.to_text());
  EXPECT_EQ(back.features(), 4);
  expect_error(Fault::data, {"a test"}, [] { (void)TableSchema::from_text("{}", "a test"); });
}

TEST(Table, numbers_are_read_as_they_are_written) {
  const std::pair<const char*, double> with_point[] = {{"0", 0},
                                                       {"-3", -3},
                                                       {"+4.", 4},
                                                       {".5", 0.5},
                                                       {"1,234.5", 1234.5},
                                                       {"1 234 567", 1234567},
                                                       {"1'234", 1234},
                                                       {"6.02e23", 6.02e23},
                                                       {"1E-3", 1e-3},
                                                       {"\xe2\x88\x92"
                                                        "2",
                                                        -2},
                                                       {"1\xc2\xa0"
                                                        "000",
                                                        1000}};
  for (const auto& [text, number] : with_point) EXPECT_EQ(number_in(text, '.'), number) << text;
  EXPECT_EQ(number_in("1.234,5", ','), 1234.5);
  for (const char* text : {"", "-", ".", "e3", "1,23", "12,34.5", "1,2345", "007", "1.2.3", "1 23", "0,123",
                           "inf", "0x10", "5kg", "--1", "1e999", "1,234 567"})
    EXPECT_EQ(number_in(text, '.'), std::nullopt) << text;
}

/// A cell of signs that matter to a parser.
std::string random_cell(const RandomSource& random, std::uint64_t cell) {
  static constexpr std::string_view kSigns = "ab ,;\"\n\t|'=.\xc3\xa9";
  std::string text;
  for (std::uint64_t i = 0; i < random.below(100 * cell, 9); ++i) {
    const auto sign = random.below(100 * cell + i + 1, 13);
    text += sign == 12 ? std::string(kSigns.substr(12)) : std::string(kSigns.substr(sign, 1));
  }
  return text;
}

TEST(CellReader, gives_back_any_quoted_cells) {
  const TemporaryFolder folder;
  for (std::uint64_t table = 0; table < 200; ++table) {
    const RandomSource random(11, "cells", table);
    const char delimiter = ",;\t|"[table % 4];
    const std::uint64_t columns = 1 + table % 5;
    std::vector<std::string> expected;
    std::string text;
    for (std::uint64_t i = 0; i < 10 * columns; ++i) {
      expected.push_back(random_cell(random, i));
      text += '"';
      for (const char c : expected.back()) text += c == '"' ? "\"\"" : std::string(1, c);
      text += i % columns == columns - 1 ? std::string("\"\n") : std::string("\"") + delimiter;
    }
    write_file(folder.file("t.csv"), text);
    CellReader reader(folder.file("t.csv"), "auto", delimiter);
    std::vector<std::string> found;
    for (std::vector<std::string> cells; reader.next(cells);) {
      EXPECT_EQ(cells.size(), columns);
      found.insert(found.end(), cells.begin(), cells.end());
    }
    ASSERT_EQ(found, expected) << text;
    EXPECT_EQ(reader.row(), 10);
  }
}

}  // namespace
}  // namespace lockstep::data::table_test
