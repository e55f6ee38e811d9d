// Texts as Windows, spreadsheets and people save them: the same tokens as the same text in UTF-8, or an error
// that names place and cure.
#include <gtest/gtest.h>

#include "data/text/text_reader.h"
#include "tests/data/text_imports.h"

namespace lockstep::data::text_encodings_test {
namespace {

const std::string kText =
    "Caf\xc3\xa9 \xe2\x82\xac 5,\nna\xc3\xafve \xf0\x9f\x8c\x8d.\nThe end of the text.\n";

std::string units(const std::string& text, int width, bool big_endian) {
  std::string bytes;
  const auto put = [&](std::uint32_t value) {
    for (int i = 0; i < width; ++i)
      bytes += static_cast<char>(value >> (8 * (big_endian ? width - 1 - i : i)) & 0xff);
  };
  for (std::size_t at = 0; at < text.size();) {
    const CodePoint point = code_point_at(text, at);
    at += point.bytes;
    if (width == 4 || point.value < 0x10000) {
      put(point.value);
    } else {
      put(0xd800 + ((point.value - 0x10000) >> 10));
      put(0xdc00 + ((point.value - 0x10000) & 0x3ff));
    }
  }
  return bytes;
}

const std::string kMark = "\xef\xbb\xbf";

class Encodings : public testing::Test {
 protected:
  Written import(const std::string& bytes, const Given& more = {}) {
    write_file(folder_.file("t.txt"), bytes);
    return run("text", with(text_settings(folder_, "t.txt", {{"validation_fraction", "0"}}), more));
  }
  [[nodiscard]] std::string back() const { return text_of(folder_, "train"); }
  [[nodiscard]] Error refuse(const std::string& bytes, const Given& more = {}) {
    write_file(folder_.file("t.txt"), bytes);
    std::filesystem::remove(folder_.file("t.h5"));
    return refused("text", text_settings(folder_, "t.txt", more));
  }
  TemporaryFolder folder_;
};

TEST_F(Encodings, byte_order_marks_are_decoded_and_no_part_of_the_text) {
  for (const char* tokenizer : {"characters", "bytes"}) {
    const Given settings{{"tokenizer", tokenizer}};
    EXPECT_EQ(import(kText, settings).notes, std::vector<std::string>{});
    EXPECT_EQ(back(), kText);
    EXPECT_NE(note_with(import(kMark + kText, settings), "t.txt': its byte-order mark"), "no note");
    EXPECT_EQ(back(), kText) << tokenizer;
    for (const int width : {2, 4}) {
      for (const bool big_endian : {false, true}) {
        EXPECT_NE(note_with(import(units(kMark + kText, width, big_endian), settings), "decoded from UTF-"),
                  "no note");
        EXPECT_EQ(back(), kText) << tokenizer << width << big_endian;
      }
    }
  }
}

TEST_F(Encodings, utf16_without_a_mark_is_known_by_its_zeros) {
  for (const bool big_endian : {false, true}) {
    const auto written = import(units(kText, 2, big_endian));
    EXPECT_EQ(back(), kText);
    EXPECT_NE(note_with(written, big_endian ? "UTF-16BE, detected from its NUL bytes"
                                            : "UTF-16LE, detected from its NUL bytes"),
              "no note");
  }
  (void)import(units(kText, 2, true), {{"encoding", "utf-16be"}});
  EXPECT_EQ(back(), kText);
  const std::string zeros("a\0b\0", 4);
  (void)import(zeros, {{"tokenizer", "bytes"}});
  EXPECT_EQ(back(), zeros) << "bytes without a mark are taken as they are";
}

TEST_F(Encodings, files_with_and_without_a_mark_are_joined_alike) {
  write_file(folder_.file("1.txt"), kMark + "ab");
  write_file(folder_.file("2.txt"), "cd");
  write_file(folder_.file("3.txt"), units(kMark + "ef", 2, false));
  write_file(folder_.file("4.txt"), kMark + "gh");
  const auto written = run("text", {{"input", "['" + folder_.file("?.txt") + "']"},
                                    {"validation_fraction", "0"},
                                    {"output", folder_.file("t.h5")}});
  EXPECT_EQ(back(), "abcdefgh");
  EXPECT_NE(note_with(written, "1.txt' and 1 more: its byte-order mark"), "no note");
}

TEST_F(Encodings, files_cut_inside_a_character_are_joined_whole) {
  write_file(folder_.file("part.aa"), kText.substr(0, 4));
  write_file(folder_.file("part.ab"), kText.substr(4));
  (void)run("text", {{"input", list_of(folder_.file("part.*"))},
                     {"validation_fraction", "0"},
                     {"output", folder_.file("t.h5")}});
  EXPECT_EQ(back(), kText);
  EXPECT_TRUE(mentions(refuse(kText.substr(0, 4)), "t.txt' is not UTF-8 at byte 3, in line 1"));
}

TEST_F(Encodings, other_code_pages_are_refused_with_line_and_cure_and_taken_when_named) {
  const std::string western = "one\ntwo caf\xe9s \x80 3\n";
  for (const char* tokenizer : {"characters", "gpt2"}) {
    const auto error = refuse(western, with(small_bpe(folder_), {{"tokenizer", tokenizer}}));
    EXPECT_EQ(error.fault(), Fault::data);
    EXPECT_TRUE(mentions(error, "t.txt' is not UTF-8 at byte 11, in line 2")) << error.what();
    EXPECT_TRUE(mentions(error, "as windows-1252 it reads 'two caf\xc3\xa9s \xe2\x82\xac 3'"))
        << error.what();
    EXPECT_NE(error.hint().find("encoding"), std::string::npos);
  }
  for (const char* name : {"windows-1252", "CP1252", "cp1252"}) {
    EXPECT_NE(note_with(import(western, {{"encoding", name}}), "decoded from"), "no note");
    EXPECT_EQ(back(), "one\ntwo caf\xc3\xa9s \xe2\x82\xac 3\n");
  }
  (void)import("caf\xe9", {{"encoding", "latin-1"}});
  EXPECT_EQ(back(), "caf\xc3\xa9");
  (void)import("\xcf\xf0\xe8\xe2\xe5\xf2", {{"encoding", "windows-1251"}});
  EXPECT_EQ(back(), "\xd0\x9f\xd1\x80\xd0\xb8\xd0\xb2\xd0\xb5\xd1\x82");
  (void)import(kMark + kText, {{"encoding", "latin-1"}});
  EXPECT_EQ(back(), kText) << "a mark says more than a setting for all files";
}

TEST_F(Encodings, damage_and_unknown_encodings_are_refused) {
  auto error = refuse(units(kMark + "ab", 2, false) + "c");
  EXPECT_TRUE(mentions(error, "is not UTF-16LE at byte 6: the last character is truncated")) << error.what();
  error = refuse(units(kMark + "ab", 2, false) + std::string("\x01\xdc z", 4));
  EXPECT_TRUE(mentions(error, "is not UTF-16LE at byte 6")) << error.what();
  for (const char* name : {"klingon", "utf-8//IGNORE", "''"}) {
    EXPECT_EQ(refuse("a", {{"encoding", name}}).fault(), Fault::config) << name;
  }
  EXPECT_EQ(refuse("a", {{"encoding", "binary"}}).fault(), Fault::config) << "there are no characters";
  error = refuse("PK\3\4 and so on");
  EXPECT_TRUE(mentions(error, "is a zip archive")) << error.what();
}

TEST_F(Encodings, line_ends_of_windows_are_those_of_unix_unless_kept) {
  const std::string windows = "one\r\ntwo\r\n\r\nthree\rfour";
  EXPECT_NE(note_with(import(windows), "4 lines end in \\r\\n or \\r, converted to \\n"), "no note");
  EXPECT_EQ(back(), "one\ntwo\n\nthree\nfour");
  EXPECT_NE(note_with(import(windows, {{"line_ends", "keep"}}), "left unchanged"), "no note");
  EXPECT_EQ(back(), windows);
  (void)import(windows, {{"tokenizer", "bytes"}});
  EXPECT_EQ(back(), windows);
  (void)import(windows, {{"tokenizer", "bytes"}, {"line_ends", "lf"}});
  EXPECT_EQ(back(), "one\ntwo\n\nthree\nfour");
}

TEST_F(Encodings, marks_inside_a_text_stay_and_are_told) {
  EXPECT_NE(note_with(import(kMark + "a" + kMark + "b"), "1 byte-order marks inside"), "no note");
  EXPECT_EQ(back(), "a" + kMark + "b");
}

/// What falls on the border of two blocks: a character, a line end, a unit of UTF-16.
TEST_F(Encodings, blocks_of_a_long_text_meet_without_a_seam) {
  for (std::size_t shift = 0; shift < 4; ++shift) {
    std::string text(kStreamBlock - 2 - shift, 'a');
    text += "\xf0\x9f\x8c\x8d\r\nb\r\n";
    std::string unix = text;
    (void)unify_line_ends(unix, 0);
    (void)import(text);
    EXPECT_TRUE(back() == unix) << shift;
    (void)import(units(kMark + text, 2, false));
    EXPECT_TRUE(back() == unix) << shift;
  }
  const std::string ends(kStreamBlock - 1, 'a');
  (void)import(ends + "\r\nb\r");
  EXPECT_TRUE(back() == ends + "\nb\n");
}

TEST(Prompts, are_read_as_a_file_is) {
  const auto letters = character_tokenizer("ab\n");
  EXPECT_EQ(encode_prompt(*letters, kMark + "a\r\nb"), letters->encode("a\nb"));
  EXPECT_EQ(encode_prompt(*byte_tokenizer(), "\r\n"), (std::vector<std::int32_t>{13, 10}));
}

// ---- documents

/// The small vocabulary with the token that parts documents.
Given bpe_with_end(const TemporaryFolder& folder) {
  const Given files = small_bpe(folder);
  auto encoder = nlohmann::json::parse(read_text(folder.file("encoder.json")));
  encoder["<|endoftext|>"] = 258;
  write_file(folder.file("encoder.json"), encoder.dump());
  return with(files, {{"tokenizer", "gpt2"}});
}

TEST_F(Encodings, end_of_text_is_one_token_between_documents) {
  const std::string text = "the  <|endoftext|>the<|endoftext|><|endoftex|>";
  const auto written = import(text, bpe_with_end(folder_));
  EXPECT_NE(note_with(written, "2 <|endoftext|> document separators were encoded as token 258"), "no note");
  const auto tokens = stored<std::uint16_t>(*open_hdf5({folder_.file("t.h5")}, "train"), "tokens");
  const std::vector<std::uint16_t> start(tokens.begin(), tokens.begin() + 6);
  EXPECT_EQ(start, (std::vector<std::uint16_t>{257, ' ', ' ', 258, 257, 258}));
  EXPECT_EQ(back(), text);
  for (const char* tokenizer : {"characters", "bytes"}) {
    EXPECT_NE(note_with(import(text, {{"tokenizer", tokenizer}}),
                        "<|endoftext|> is not a special token in this tokenizer and is encoded as 13"),
              "no note");
    EXPECT_EQ(back(), text);
  }
}

TEST_F(Encodings, split_falls_behind_an_end_of_text_not_into_it) {
  const std::string text = "0123456789<|endoftext|>0123456789";
  for (const char* fraction : {"0.35", "0.5", "0.65"}) {
    write_file(folder_.file("t.txt"), text);
    (void)run("text", with(text_settings(folder_, "t.txt", {{"validation_fraction", fraction}}),
                           bpe_with_end(folder_)));
    EXPECT_EQ(text_of(folder_, "train"), "0123456789<|endoftext|>") << fraction;
    EXPECT_EQ(text_of(folder_, "validation"), "0123456789") << fraction;
  }
}

}  // namespace
}  // namespace lockstep::data::text_encodings_test
