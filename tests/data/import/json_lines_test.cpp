// The text importer extracts documents from JSON and rejects binary containers.
#include <zstd.h>

#include "data/text/json_documents.h"
#include "tests/data/damage.h"
#include "tests/data/text_imports.h"

namespace lockstep::data::json_lines_test {
namespace {

using namespace std::string_literals;

constexpr const char* kTwoRecords = R"({"meta": {"text": "}"}, "text": "Caf\u00e9 \"a\"\n\\"}
{"text": "b", "meta": {"text": "web"}}
)";
constexpr const char* kTwoDocuments = "Café \"a\"\n\\\n\nb\n\n";

std::string zstd_frame(const std::string& text) {
  std::string frame(ZSTD_compressBound(text.size()), '\0');
  frame.resize(ZSTD_compress(frame.data(), frame.size(), text.data(), text.size(), 1));
  return frame;
}

class JsonLines : public testing::Test {
 protected:
  std::string imported(const std::string& name, const std::string& bytes, const Given& more = {}) {
    write_file(folder_.file(name), bytes);
    (void)run("text", text_settings(folder_, name,
                                    with({{"validation_fraction", "0"}, {"tokenizer", "bytes"}}, more)));
    return text_of(folder_, "train");
  }
  Error rejected(const std::string& name, const std::string& bytes, const Given& more = {}) {
    return error_of([&] { (void)imported(name, bytes, more); });
  }
  TemporaryFolder folder_;
};

TEST_F(JsonLines, only_documents_are_tokenised) {
  for (const char* name : {"a.jsonl", "a.json", "shard"})
    EXPECT_EQ(imported(name, kTwoRecords), kTwoDocuments);
  EXPECT_EQ(imported("a.jsonl", "\xef\xbb\xbf"s + kTwoRecords, {{"tokenizer", "characters"}}), kTwoDocuments);
  EXPECT_EQ(imported("a.json", "[\n{\n\"text\": \"a\"},\n{\"text\": null}]"), "a\n\n");
  EXPECT_EQ(imported("a.jsonl", R"({"text": "a"})", with(small_bpe(folder_), {{"tokenizer", "gpt2"}})),
            "a<|endoftext|>");
  EXPECT_EQ(imported("a.jsonl", R"({"text": "NaN\ud83d\ud83d\ude00", "p": NaN})"), "NaN\uFFFD\U0001F600\n\n");
}

TEST_F(JsonLines, ordinary_text_is_unchanged) {
  for (const char* text : {"{an aside}\nmore", "[1] a note\n", "PAR1 is a receptor\n", "BMW\n",
                           "ARROW1 is a gene\n", "%PDF- starts a PDF\n", "MATLAB log\b\a\n", "{}\nis empty\n",
                           "{\"title\": \"Moby\"}\nCall me Ishmael.\n", R"({"Hello," she said} and left)"})
    EXPECT_EQ(imported("a.txt", text), text);
  EXPECT_EQ(imported("a.jsonl", kTwoRecords, {{"format", "plain"}}), kTwoRecords);
}

TEST_F(JsonLines, single_object_without_text_is_plain_text) {
  const std::string object = R"({"name": "x", "version": "1"})";
  EXPECT_EQ(imported("package.json", object), object);
  EXPECT_EQ(imported("package.json", object, {{"text_key", "name"}}), "x\n\n");
  EXPECT_TRUE(mentions(rejected("a.json", object + object), "its keys are"));
}

TEST_F(JsonLines, keys_can_be_selected) {
  const std::string record = R"({"q": "a", "r": {"s": "b"}})";
  EXPECT_EQ(imported("a.jsonl", record, {{"text_key", "[q, r.s]"}}), "a\nb\n\n");
  EXPECT_TRUE(mentions(rejected("a.jsonl", record), "its keys are: q, r"));
}

TEST_F(JsonLines, bad_records_are_reported_by_line) {
  for (const char* bad : {R"({"text": "a)", R"({"text": 1})", "{}", "{text}", "text"})
    EXPECT_TRUE(mentions(rejected("a.jsonl", std::string(kTwoRecords) + bad), "line 3")) << bad;
}

TEST_F(JsonLines, zstd_frames_are_joined_and_truncation_is_detected) {
  const std::string large(1'100'000, 'x');
  const std::string file = zstd_frame(kTwoRecords) + zstd_frame(R"({"text": "c", "html": ")" + large + "\"}");
  EXPECT_EQ(imported("a.jsonl.zst", file), kTwoDocuments + "c\n\n"s);
  EXPECT_TRUE(mentions(rejected("a.jsonl.zst", file.substr(0, file.size() - 1)), "truncated zstd"));
}

TEST_F(JsonLines, binary_containers_are_rejected_by_name) {
  for (const auto& [name, bytes] : Given{{"Parquet", "PAR1\x15\4"},
                                         {"Arrow", "\xff\xff\xff\xff\x78\0"s},
                                         {"tar", std::string(257, 'a') + "ustar\0"s},
                                         {"pickle", "\x80\5\x95"},
                                         {"zip", "PK\3\4"},
                                         {"HDF5", "\x89HDF\r\n\x1a\n"},
                                         {"PDF", "%PDF-1.4"}}) {
    EXPECT_TRUE(mentions(rejected("a", bytes), name));
    EXPECT_TRUE(mentions(rejected("a", zstd_frame(bytes), {{"tokenizer", "characters"}}), name));
    EXPECT_EQ(imported("a", bytes, {{"encoding", "binary"}}), bytes);
  }
}

TEST_F(JsonLines, any_block_boundary_and_any_damage_are_handled) {
  const auto bytewise = [](const std::string& bytes) {
    JsonDocuments documents("a", {}, "\n\n");
    std::string text;
    for (const char& c : bytes) documents.feed({&c, 1}, text);
    (void)documents.finish();
    return text;
  };
  EXPECT_EQ(bytewise(kTwoRecords), kTwoDocuments);
  expect_survives_damage(kTwoRecords, bytewise, 1000);
}

}  // namespace
}  // namespace lockstep::data::json_lines_test
