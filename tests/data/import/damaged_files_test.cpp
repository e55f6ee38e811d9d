// Readers of foreign files on thousands of damaged ones, seeded: the right data or an error that names the
// file, within little memory. And texts in parts: whatever the cuts, the tokens are those of the whole.
#include <sys/resource.h>

#include <gtest/gtest.h>

#include "core/random.h"
#include "data/text/token_file.h"
#include "tests/data/text_imports.h"

namespace lockstep::data::damaged_files_test {
namespace {

/// The largest memory that this process had, in MiB. Not measured under AddressSanitizer, which keeps freed
/// memory in quarantine.
long peak_memory() {
  if (LOCKSTEP_TEST_SANITIZED != 0) return 0;
  rusage usage{};
  getrusage(RUSAGE_SELF, &usage);
  return usage.ru_maxrss / 1024;
}

/// A few bytes changed, most of them near the start where headers are; sometimes the end cut off or more
/// behind.
std::string damaged(std::string file, std::uint64_t seed) {
  const RandomSource random(seed, "damage", 0);
  const std::uint64_t changes = 1 + random.below(0, 4);
  for (std::uint64_t i = 1; i <= changes; ++i) {
    const std::size_t end =
        random.below(10 * i, 4) > 0 ? std::min<std::size_t>(file.size(), 24) : file.size();
    constexpr char kLikely[] = {'\0', '\x7f', '\x80', '\xff', '\1', '9', '('};
    file[random.below(10 * i + 1, end)] = kLikely[random.below(10 * i + 2, sizeof(kLikely))];
  }
  if (random.below(100, 4) == 0) file.resize(random.below(101, file.size()) + 1);
  if (random.below(102, 8) == 0) file += "tail";
  return file;
}

class Damaged : public testing::Test {
 protected:
  /// Imports `rounds` damaged versions of `file` under `name`; they are taken or refused as data.
  void survive(const std::string& importer, const Given& settings, const std::string& name,
               const std::string& file, std::uint64_t rounds = 400) {
    const long before = peak_memory();
    int refused = 0;
    for (std::uint64_t seed = 0; seed < rounds; ++seed) {
      write_file(folder_.file(name), damaged(file, seed));
      try {
        (void)run(importer, with(settings, {{"output", folder_.file("o.h5")}}));
      } catch (const Error& error) {
        ASSERT_EQ(error.fault(), Fault::data) << seed << ": " << error.what();
        ASSERT_FALSE(error.hint().empty()) << seed << ": " << error.what();
        ASSERT_LT(std::string(error.what()).size(), 600U) << seed;
        ++refused;
      }
    }
    EXPECT_GT(refused, 0);
    EXPECT_LT(peak_memory() - before, 300) << "MiB";
  }
  TemporaryFolder folder_;
};

TEST_F(Damaged, idx_files_are_read_or_refused) {
  const Given settings{{"input", folder_.file("")}};
  for (const char* split : {"train", "t10k"}) {
    write_file(folder_.file(split + std::string("-images-idx3-ubyte")), idx_images(4, 3));
    write_file(folder_.file(split + std::string("-labels-idx1-ubyte")), idx_labels({0, 1, 2, 1}));
  }
  survive("idx", settings, "train-images-idx3-ubyte", idx_images(4, 3));
  write_file(folder_.file("train-images-idx3-ubyte"), idx_images(4, 3));
  survive("idx", settings, "train-labels-idx1-ubyte", idx_labels({0, 1, 2, 1}));
}

TEST_F(Damaged, headers_of_idx_files_are_held_against_the_file_before_memory_is_taken) {
  const long before = peak_memory();
  for (const std::vector<std::int64_t>& extents :
       {std::vector<std::int64_t>{60000, 28000, 28000}, std::vector<std::int64_t>{0, 0xffffffff, 0xffffffff},
        std::vector<std::int64_t>{1, 40000, 40000}}) {
    std::string header("\0\0\x08\x03", 4);
    for (const std::int64_t extent : extents) header += big_endian(extent);
    std::string labels("\0\0\x08\x01", 4);
    labels += big_endian(extents[0]) +
              std::string(static_cast<std::size_t>(std::min<std::int64_t>(extents[0], 9)), 1);
    for (const bool packed : {false, true}) {
      for (const char* split : {"train", "t10k"}) {
        (packed ? write_gzip : write_file)(folder_.file(split + std::string("-images-idx3-ubyte")), header);
        (packed ? write_gzip : write_file)(folder_.file(split + std::string("-labels-idx1-ubyte")), labels);
      }
      EXPECT_EQ(refused("idx", {{"input", folder_.file("")}, {"output", folder_.file("o.h5")}}).fault(),
                Fault::data);
    }
  }
  EXPECT_LT(peak_memory() - before, 100) << "MiB";
}

TEST_F(Damaged, cifar_records_are_read_or_refused) {
  const std::string records = std::string(3073, '\3') + std::string(3073, '\4');
  write_file(folder_.file("test.bin"), records);
  survive("cifar",
          {{"train", list_of(folder_.file("train.bin"))}, {"test", list_of(folder_.file("test.bin"))}},
          "train.bin", records, 200);
}

TEST_F(Damaged, token_files_are_read_or_refused) {
  std::vector<std::uint16_t> tokens;
  for (int i = 0; i < 100; ++i) tokens.push_back(static_cast<std::uint16_t>(i * 499));
  const Given settings{{"train", list_of(folder_.file("t.bin"))}};
  std::string header = "{'descr': '<u2', 'fortran_order': False, 'shape': (100,), }";
  header.resize(118, ' ');
  survive("tokens", settings, "t.bin", std::string("\x93NUMPY\1\0\x76\0", 10) + header + raw(tokens));
  std::string llm_c = raw(std::vector<std::int32_t>{20240520, 1, 100});
  llm_c.resize(1024);
  survive("tokens", settings, "t.bin", llm_c + raw(tokens));
}

TEST_F(Damaged, texts_of_utf16_are_decoded_or_refused) {
  std::string text("\xff\xfe", 2);
  for (int i = 0; i < 40; ++i) text += std::string("a\0 \0\x3c\xd8\x0d\xdf\xac\x20", 10);  // "a 🌍€"
  survive("text", text_settings(folder_, "t.txt"), "t.txt", text);
}

TEST(Parts, give_the_tokens_of_the_whole_wherever_it_is_cut) {
  const TemporaryFolder folder;
  (void)small_bpe(folder);
  auto encoder = nlohmann::json::parse(read_text(folder.file("encoder.json")));
  encoder["<|endoftext|>"] = 258;
  write_file(folder.file("encoder.json"), encoder.dump());
  const auto tokenizer = gpt2_tokenizer(folder.file("encoder.json"), folder.file("vocab.bpe"));
  const std::vector<std::string> words{"the",
                                       " ",
                                       "  ",
                                       "\n",
                                       "'",
                                       "re",
                                       "'ll",
                                       "1",
                                       "\xc3\xa9",
                                       "\xf0\x9f\x8c\x8d",
                                       "<|endoftext|>",
                                       "<|endof",
                                       "!",
                                       "\xff",
                                       "\xe2\x80\x83"};
  for (std::uint64_t seed = 0; seed < 500; ++seed) {
    const RandomSource random(seed, "parts", 0);
    std::string text;
    for (std::uint64_t i = 0; i < 30; ++i) text += words[random.below(i, words.size())];
    std::vector<std::int32_t> whole, parts;
    ASSERT_EQ(tokenizer->encode_part(text, true, whole), text.size());
    std::string left;
    for (std::size_t at = 0, draw = 100; at < text.size(); ++draw) {
      const std::size_t size = std::min<std::size_t>(1 + random.below(draw, 9), text.size() - at);
      left += text.substr(at, size);
      at += size;
      left.erase(0, tokenizer->encode_part(left, at == text.size(), parts));
    }
    ASSERT_EQ(parts, whole) << seed;
    ASSERT_EQ(tokenizer->decode(whole), text) << seed;
  }
}

}  // namespace
}  // namespace lockstep::data::damaged_files_test
