// Labels that look the same are one class, and labels that look different stay apart.
#include "data/text/label_text.h"

#include <filesystem>
#include <random>

#include "data/image/image_listing.h"
#include "tests/data/imports.h"

namespace lockstep::data::label_text_test {
namespace {

using Texts = std::vector<std::string>;

TEST(LabelText, spaces_and_zero_width_characters_do_not_count) {
  for (const char* label : {"tabby\u00a0cat", "tabby\u202fcat", " tabby \t cat\r", "\ufefftabby cat\u200e",
                            "tab\u00adby \u200b cat", "tabby\u3000c\u200dat"})
    EXPECT_EQ(visible_form(label), "tabby cat") << label;
  EXPECT_EQ(visible_form("\u200b\u00a0"), "");
}

TEST(LabelText, accents_are_decomposed_as_by_python) {
  // unicodedata.normalize("NFD", ...)
  EXPECT_EQ(visible_form("\u00e9\u0439\u03ac\u212b"), "e\u0301\u0438\u0306\u03b1\u0301A\u030a");
  EXPECT_EQ(visible_form("\u1ec7 \u00ea\u0323"), "e\u0323\u0302 e\u0323\u0302");
  EXPECT_EQ(visible_form("\u30d1\ud55c\uac00"), "\u30cf\u309a\u1112\u1161\u11ab\u1100\u1161");
}

TEST(LabelText, width_variants_and_ligatures_are_decomposed_as_by_python) {
  // unicodedata.normalize("NFKD", ...)
  EXPECT_EQ(visible_form("\uff21\uff5a\uff10\uff01\uff5e"), "Az0!~");
  EXPECT_EQ(visible_form("\uff8a\uff9f\uff9d\uff61"), "\u30cf\u309a\u30f3\u3002");
  EXPECT_EQ(visible_form("\ufb01\ufb04\u00b5"), "fiffl\u03bc");
}

TEST(LabelText, visible_differences_remain) {
  const Texts labels{"a b",
                     "ab",
                     "Ab",
                     "\u00e4b",
                     "\u00e0b",
                     "\xe4",
                     "\xe0",
                     "\u00e4",
                     "m2",
                     "m\u00b2",
                     "\u0645\u06cc\u200c\u0631",
                     "\u0645\u06cc\u0631"};
  LabelSpellings spellings;
  for (const std::string& label : labels) EXPECT_TRUE(spellings.add(label)) << label;
  EXPECT_EQ(spellings.difference(), "");
}

TEST(LabelText, padding_any_bytes_keeps_their_visible_form) {
  const Texts pieces{"a", " ", "\xc2", "\xff", "\u00e9", "\u0323", "\u0301", "\u200d", "\u0645", "\u00a0"};
  std::mt19937 random(7);
  for (int trial = 0; trial < 500; ++trial) {
    std::string label;
    for (int i = 0; i < trial % 7; ++i) label += pieces[random() % pieces.size()];
    EXPECT_EQ(visible_form("\ufeff" + label + "\u2003"), visible_form(label));
  }
}

TEST(LabelText, a_stored_dataset_with_both_spellings_keeps_its_numbers) {
  const Texts stored{"a b", "a\u00a0b", "c\u00a0d"};
  EXPECT_EQ(find_label(stored, "a\u00a0b"), 1U);
  EXPECT_EQ(find_label(stored, "a\u2009b"), 0U);
  EXPECT_EQ(find_label(stored, "c d"), 2U);
  EXPECT_EQ(find_label(stored, "cd"), 3U);
}

TEST(LabelText, directories_of_one_class_are_merged_within_and_across_splits) {
  const TemporaryFolder folder;
  for (const std::string name : {"train/caf\u00e9", "train/cafe\u0301", "train/dog", "test/dog\u200b"}) {
    std::filesystem::create_directories(folder.file("set/" + name));
    write_file(folder.file("set/" + name + "/1.png"), "");
  }
  const ImageListing listing = list_images(folder.file("set"), "", {});
  EXPECT_EQ(listing.class_names, (Texts{"caf\u00e9", "dog"}));
  std::vector<int> labels;
  for (const ListedSplit& split : listing.splits)
    for (const ListedImage& image : split.images) labels.push_back(image.label);
  EXPECT_EQ(labels, (std::vector{0, 0, 1, 1}));
}

}  // namespace
}  // namespace lockstep::data::label_text_test
