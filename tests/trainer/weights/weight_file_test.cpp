// Weights in several shards, folders of them, and files of other programs: read, or answered with the way
// out. Damage of an index is refused by name, wherever it is.
#include "trainer/weights/weight_file.h"

#include <gtest/gtest.h>

#include <array>
#include <filesystem>
#include <fstream>
#include <iterator>

#include "core/random.h"
#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"
#include "tests/trainer/weights/torch_files.h"
#include "trainer/weights/safetensors.h"

namespace lockstep::trainer::weight_file_test {
namespace {

namespace fs = std::filesystem;

/// Three tensors in two shards, as Hugging Face writes them.
class ShardedWeights : public testing::Test {
 protected:
  ShardedWeights() {
    write_safetensors(at("model-00001-of-00002.safetensors"), {{"a", {Shape{2}, {1, 2}}}});
    write_safetensors(at("model-00002-of-00002.safetensors"),
                      {{"b", {Shape{1}, {3}}}, {"c", {Shape{1}, {4}}}});
    write_index(kIndex);
  }
  [[nodiscard]] std::string at(const std::string& name) const { return scratch_.path() + "/" + name; }
  void write_index(const std::string& text) const {
    std::ofstream(at("model.safetensors.index.json"), std::ios::binary | std::ios::trunc) << text;
  }
  void expect_whole(const std::string& path) const {
    const NamedTensors tensors = read_all(open_weights(path).tensors);
    ASSERT_EQ(tensors.size(), 3U);
    EXPECT_EQ(tensors.at("a").values, (std::vector<float>{1, 2}));
    EXPECT_EQ(tensors.at("c").values, (std::vector<float>{4}));
  }
  void expect_refused(const std::string& path, const std::vector<std::string>& parts) const {
    expect_error(Fault::checkpoint, parts, [&] { static_cast<void>(open_weights(path)); });
  }

  static constexpr const char* kIndex =
      R"({"metadata":{"total_size":16},"weight_map":{"a":"model-00001-of-00002.safetensors",)"
      R"("b":"model-00002-of-00002.safetensors","c":"model-00002-of-00002.safetensors"}})";
  ScratchDirectory scratch_;
};

TEST_F(ShardedWeights, index_and_folder_give_the_tensors_of_all_shards) {
  expect_whole(at("model.safetensors.index.json"));
  expect_whole(scratch_.path());
}

TEST_F(ShardedWeights, one_shard_alone_is_answered_with_the_index) {
  try {
    static_cast<void>(open_weights(at("model-00001-of-00002.safetensors")));
    FAIL() << "read";
  } catch (const Error& error) {
    EXPECT_NE(error.hint().find("model.safetensors.index.json"), std::string::npos) << error.hint();
  }
  fs::remove(at("model.safetensors.index.json"));  // negative control: a file of its own
  EXPECT_EQ(open_weights(at("model-00001-of-00002.safetensors")).tensors.size(), 1U);
}

TEST_F(ShardedWeights, missing_shards_and_tensors_are_named) {
  fs::rename(at("model-00002-of-00002.safetensors"), at("elsewhere"));
  expect_refused(scratch_.path(), {"model-00002-of-00002.safetensors", "missing from its directory"});
  write_safetensors(at("model-00002-of-00002.safetensors"), {{"b", {Shape{1}, {3}}}});
  expect_refused(scratch_.path(), {"model-00002-of-00002.safetensors", "has no tensor 'c'"});
}

TEST_F(ShardedWeights, shards_of_other_folders_are_refused) {
  for (const char* shard : {"../x.safetensors", "/x.safetensors", "..", "", "a/b"}) {
    write_index(R"({"weight_map":{"a":")" + std::string(shard) + R"("}})");
    expect_refused(at("model.safetensors.index.json"), {"model.safetensors.index.json", "'a'"});
  }
}

TEST_F(ShardedWeights, several_models_in_a_folder_are_a_question) {
  write_safetensors(at("other.safetensors"), {{"a", {Shape{1}, {1}}}});
  expect_refused(scratch_.path(), {"contains 2 models", "other.safetensors"});
}

TEST_F(ShardedWeights, damage_of_an_index_is_refused_by_name_or_harmless) {
  const std::string whole = kIndex, path = at("model.safetensors.index.json");
  int refused = 0;
  for (std::uint64_t draw = 0; draw < 500; ++draw) {
    const RandomSource random(11, "index", draw);
    std::string bytes = whole;
    for (std::uint64_t change = 0; change <= random.below(0, 3); ++change) {
      const auto place =
          static_cast<std::size_t>(random.below(3 * change + 1, static_cast<std::uint64_t>(bytes.size())));
      const char letter = static_cast<char>(random.below(3 * change + 2, 256));
      if (random.below(3 * change + 3, 2) == 0)
        bytes[place] = letter;
      else
        bytes.resize(place + 1);
    }
    write_index(bytes);
    try {
      EXPECT_LE(open_weights(path).tensors.size(), 3U);
    } catch (const Error& error) {
      ++refused;
      EXPECT_EQ(error.fault(), Fault::checkpoint) << error.what();
      EXPECT_NE(std::string(error.what()).find(path), std::string::npos) << error.what();
    }
  }
  EXPECT_GT(refused, 250);
  write_index(whole);
  expect_whole(path);
}

TEST_F(ShardedWeights, nesting_without_end_is_refused) {
  const std::string deep = std::string(200'000, '[') + std::string(200'000, ']');
  write_index(R"({"weight_map":)" + deep + "}");
  expect_refused(at("model.safetensors.index.json"), {"weight_map"});
  std::string header = R"({"a":)" + deep + "}";
  std::string length(8, '\0');
  for (std::size_t i = 0; i < 8; ++i) length[i] = static_cast<char>(header.size() >> (8 * i));
  std::ofstream(at("deep.safetensors"), std::ios::binary) << length << header;
  expect_refused(at("deep.safetensors"), {"not a JSON object"});
}

TEST(ForeignWeights, are_known_by_their_first_bytes_and_answered_with_python) {
  using namespace std::string_literals;
  const std::vector<std::array<std::string, 3>> cases{
      {"w.pth", "sys_info" + std::string(249, '\0') + "ustar", "torch.load("},
      {"w.bin", "\x80\x04}"s, "pickle.load("},
      {"w.npz", stored_zip({{"a.npy", "array"}}), "numpy.load("},
      {"w.onnx", "\x08\x07\x12\x07pytorch"s, "from onnx import load"}};
  const ScratchDirectory scratch;
  for (const auto& [name, bytes, line] : cases) {
    const std::string path = scratch.path() + "/" + name;
    std::ofstream(path, std::ios::binary) << bytes << std::string(40, '\0');
    try {
      static_cast<void>(open_weights(path));
      FAIL() << name;
    } catch (const Error& error) {
      EXPECT_NE(std::string(error.what()).find(path), std::string::npos) << error.what();
      EXPECT_NE(error.hint().find(line), std::string::npos) << error.hint();
      EXPECT_NE(error.hint().find("/w.safetensors\")"), std::string::npos) << error.hint();
    }
  }
  const std::string path = scratch.path() + "/text";  // negative control
  std::ofstream(path) << "nothing of that kind";
  expect_error(Fault::checkpoint, {"neither a checkpoint"}, [&] { static_cast<void>(open_weights(path)); });
}

}  // namespace
}  // namespace lockstep::trainer::weight_file_test
