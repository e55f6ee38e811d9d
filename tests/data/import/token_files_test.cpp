// Token files as other projects write them: each gives its tokens, or an error that names what does not fit.
#include <gtest/gtest.h>

#include "data/text/token_file.h"
#include "tests/data/text_imports.h"

namespace lockstep::data::token_files_test {
namespace {

using Numbers = std::vector<std::int64_t>;

/// Tokens as files of GPT-2 hold them: of all sizes, without a pattern in their places.
Numbers some_tokens(std::size_t count, std::int64_t classes = 50257) {
  Numbers tokens;
  for (std::size_t i = 0; i < count; ++i)
    tokens.push_back(static_cast<std::int64_t>(i * 2654435761U % static_cast<std::size_t>(classes)));
  return tokens;
}

std::string stored_as(const Numbers& tokens, int bytes, bool big_endian = false) {
  std::string file;
  for (const std::int64_t token : tokens) {
    for (int i = 0; i < bytes; ++i)
      file += static_cast<char>(token >> (8 * (big_endian ? bytes - 1 - i : i)) & 0xff);
  }
  return file;
}

std::string numpy(const std::string& descr, const std::string& shape, const std::string& data,
                  int version = 1, const char* fortran = "False") {
  std::string header =
      "{'descr': '" + descr + "', 'fortran_order': " + fortran + ", 'shape': " + shape + ", }";
  const std::size_t first = version == 1 ? 10 : 12;
  while ((first + header.size() + 1) % 64 != 0) header += ' ';
  header += '\n';
  const std::string length = stored_as({static_cast<std::int64_t>(header.size())}, version == 1 ? 2 : 4);
  return std::string("\x93NUMPY") + static_cast<char>(version) + '\0' + length + header + data;
}

std::string llm_c(std::int64_t magic, std::int64_t version, std::int64_t count, const std::string& data) {
  std::string header = stored_as({magic, version, count}, 4);
  header.resize(1024);
  return header + data;
}

class TokenFiles : public testing::Test {
 protected:
  [[nodiscard]] Given given(const Given& more = {}) const {
    return with({{"train", list_of(folder_.file("t.bin"))}, {"output", folder_.file("t.h5")}}, more);
  }
  Written import(const std::string& bytes, const Given& more = {}) {
    write_file(folder_.file("t.bin"), bytes);
    return run("tokens", given(more));
  }
  Error refuse(const std::string& bytes, const Given& more = {}) {
    write_file(folder_.file("t.bin"), bytes);
    std::filesystem::remove(folder_.file("t.h5"));
    const auto error = refused("tokens", given(more));
    EXPECT_FALSE(error.hint().empty());
    return error;
  }
  template <class T = std::uint16_t>
  [[nodiscard]] Numbers back(const char* split = "train") const {
    const auto tokens = stored<T>(*open_hdf5({folder_.file("t.h5")}, split), "tokens");
    return {tokens.begin(), tokens.end()};
  }
  TemporaryFolder folder_;
  const Numbers tokens_ = some_tokens(3000);
};

TEST_F(TokenFiles, header_of_llm_c_is_read_and_checked) {
  const auto written = import(llm_c(20240520, 1, 3000, stored_as(tokens_, 2)));
  EXPECT_NE(note_with(written, "llm.c format with 16-bit tokens"), "no note");
  EXPECT_EQ(back(), tokens_);
  const Numbers llama = some_tokens(500, 128256);
  (void)import(llm_c(20240801, 7, 500, stored_as(llama, 4)));
  EXPECT_EQ(back<std::int32_t>(), llama);
  EXPECT_EQ(open_hdf5({folder_.file("t.h5")}, "train")->classes(), 128256);
  for (const std::int64_t announced : {2999, 3001, 2'000'000'000}) {
    const auto error = refuse(llm_c(20240520, 1, announced, stored_as(tokens_, 2)));
    EXPECT_TRUE(mentions(error, "declares " + std::to_string(announced) + " tokens of 2 bytes"))
        << error.what();
    EXPECT_TRUE(mentions(error, "has 6000 bytes")) << error.what();
    write_gzip(folder_.file("t.bin"), llm_c(20240520, 1, announced, stored_as(tokens_, 2)));
    EXPECT_TRUE(mentions(refused("tokens", given()), "has 6000 bytes")) << "packed";
  }
  EXPECT_TRUE(mentions(refuse(llm_c(20240520, 3, 3000, stored_as(tokens_, 2))), "version 3"));
  EXPECT_TRUE(mentions(refuse(llm_c(20240520, 1, 0, "").substr(0, 500)), "truncated header"));
}

TEST_F(TokenFiles, arrays_of_numpy_of_every_whole_type_give_their_tokens) {
  struct Kind {
    const char* descr;
    int bytes;
  };
  for (const Kind kind : {Kind{"<u2", 2}, Kind{">u2", 2}, Kind{"<i4", 4}, Kind{"<u4", 4}, Kind{">i4", 4},
                          Kind{"<i8", 8}, Kind{">u8", 8}}) {
    for (const int version : {1, 2, 3}) {
      const std::string data = stored_as(tokens_, kind.bytes, kind.descr[0] == '>');
      EXPECT_EQ(import(numpy(kind.descr, "(3000,)", data, version)).splits, (Splits{{"train", 3000}}));
      EXPECT_EQ(back(), tokens_) << kind.descr << version;
    }
  }
  (void)import(numpy("|u1", "(3,)", "\1\2\xff"));
  EXPECT_EQ(back(), (Numbers{1, 2, 255}));
  (void)import(numpy("<u2", "(3000, 1)", stored_as(tokens_, 2), 1, "True"));
  EXPECT_EQ(back(), tokens_) << "one column is the same in both orders";
  EXPECT_NE(
      note_with(import(numpy("<u2", "(30, 100)", stored_as(tokens_, 2))), "shape [30, 100] was flattened"),
      "no note");
  EXPECT_EQ(back(), tokens_);
}

TEST_F(TokenFiles, arrays_that_are_no_tokens_are_refused_by_name) {
  const std::string data = stored_as(tokens_, 4);
  EXPECT_TRUE(mentions(refuse(numpy("<f4", "(3000,)", data)), "type '<f4'"));
  EXPECT_TRUE(mentions(refuse(numpy("|O", "(3000,)", data)), "type '|O'"));
  EXPECT_TRUE(mentions(refuse(numpy("<u4", "(30, 100)", data, 1, "True")), "column-major"));
  EXPECT_TRUE(mentions(refuse(numpy("<u4", "(3001,)", data)), "declares 3001 tokens"));
  EXPECT_TRUE(mentions(refuse(numpy("<u4", "(4294967296, 4294967296)", data)), "which is too large"));
  EXPECT_TRUE(mentions(refuse(numpy("<u4", "[1]", data)), "invalid shape"));
  EXPECT_TRUE(mentions(refuse(numpy("<u4", "(3000,)", data).substr(0, 60)), "has a truncated header"));
  EXPECT_TRUE(mentions(refuse(numpy("<u4", "(3000,)", data, 9)), "format version 9"));
}

TEST_F(TokenFiles, raw_tokens_of_every_width_are_known_by_their_bytes) {
  EXPECT_EQ(import(stored_as(tokens_, 2)).notes, std::vector<std::string>{});
  EXPECT_EQ(back(), tokens_);
  for (const int bytes : {4, 8}) {
    const auto written = import(stored_as(tokens_, bytes));
    EXPECT_NE(note_with(written, "read as " + std::to_string(8 * bytes) + "-bit tokens"), "no note");
    EXPECT_EQ(back(), tokens_) << bytes;
  }
  const Numbers wide = some_tokens(3000, 128256);
  (void)import(stored_as(wide, 4), {{"classes", "128256"}});
  EXPECT_EQ(back<std::int32_t>(), wide);
  const Numbers letters = some_tokens(3000, 65), bases = some_tokens(3000, 4);
  for (const Numbers& few : {letters, bases}) {
    (void)import(stored_as(few, 2), {{"classes", "65"}});
    EXPECT_EQ(back(), few) << "16-bit tokens of a small vocabulary";
    (void)import(stored_as(few, 4), {{"classes", "65"}});
    EXPECT_EQ(back(), few);
  }
}

TEST_F(TokenFiles, what_can_be_read_in_two_ways_is_asked_about) {
  const std::string few = stored_as({5, 6, 7}, 4);
  auto error = refuse(few);
  EXPECT_TRUE(mentions(error, "could be either 16-bit or 32-bit tokens")) << error.what();
  EXPECT_NE(error.hint().find("dtype"), std::string::npos);
  (void)import(few, {{"dtype", "u32"}});
  EXPECT_EQ(back(), (Numbers{5, 6, 7}));
  (void)import(few, {{"dtype", "u16"}});
  EXPECT_EQ(back(), (Numbers{5, 0, 6, 0, 7, 0}));
  std::string text;
  for (int i = 0; i < 20; ++i) text += "To be, or not to be.\n";
  error = refuse(text);
  EXPECT_TRUE(mentions(error, "looks like text")) << error.what();
  EXPECT_NE(error.hint().find("import text"), std::string::npos);
  EXPECT_TRUE(mentions(refuse("PK\3\4 and so on"), "is a zip archive"));
}

TEST_F(TokenFiles, vocabulary_beyond_16_bits_never_takes_16_bit_tokens) {
  const auto error = refuse(stored_as(tokens_, 2), {{"classes", "65537"}});
  EXPECT_TRUE(mentions(error, "vocabulary size 65537 does not fit the 16-bit tokens")) << error.what();
  (void)import(stored_as(tokens_, 2), {{"classes", "65536"}});
  EXPECT_EQ(back(), tokens_);
}

TEST_F(TokenFiles, shards_are_joined_in_order_with_one_to_validate_on) {
  for (std::ptrdiff_t shard = 0; shard < 3; ++shard) {
    const Numbers part(tokens_.begin() + 1000 * shard, tokens_.begin() + 1000 * (shard + 1));
    write_file(folder_.file(std::string(shard == 0 ? "web_val_" : "web_train_") + "00000" +
                            std::to_string(shard) + ".npy"),
               numpy("<u2", "(1000,)", stored_as(part, 2)));
  }
  const Given shards{{"train", list_of(folder_.file("web_train_*.npy"))}, {"output", folder_.file("t.h5")}};
  const auto written = run("tokens", with(shards, {{"validation", list_of(folder_.file("web_val_*.npy"))}}));
  EXPECT_EQ(written.splits, (Splits{{"train", 2000}, {"validation", 1000}}));
  EXPECT_EQ(back(), Numbers(tokens_.begin() + 1000, tokens_.end()));
  EXPECT_EQ(back("validation"), Numbers(tokens_.begin(), tokens_.begin() + 1000));
  const auto both = run("tokens", with(shards, {{"validation", list_of(folder_.file("web_train_*1.npy"))}}));
  EXPECT_NE(note_with(both, "is used for both training and validation"), "no note");
}

TEST_F(TokenFiles, files_of_two_vocabularies_are_not_joined) {
  write_file(folder_.file("a.bin"), llm_c(20240520, 1, 3000, stored_as(tokens_, 2)));
  write_file(folder_.file("b.bin"), llm_c(20240801, 7, 3000, stored_as(tokens_, 4)));
  const auto error =
      refused("tokens", {{"train", "['" + folder_.file("?.bin") + "']"}, {"output", folder_.file("t.h5")}});
  EXPECT_TRUE(mentions(error, "b.bin' has vocabulary size 128256")) << error.what();
}

TEST_F(TokenFiles, long_files_are_read_in_blocks_without_a_seam) {
  const Numbers many = some_tokens(kStreamBlock + 77);
  (void)import(llm_c(20240520, 1, static_cast<std::int64_t>(many.size()), stored_as(many, 2)));
  EXPECT_TRUE(back() == many);
  const std::string array = numpy("<i4", "(" + std::to_string(many.size()) + ",)", stored_as(many, 4));
  write_gzip(folder_.file("t.bin"), array);
  (void)run("tokens", given());
  EXPECT_TRUE(back() == many);
}

}  // namespace
}  // namespace lockstep::data::token_files_test
