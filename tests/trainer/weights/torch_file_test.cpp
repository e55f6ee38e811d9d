// Files of torch.save(): views, types, nesting, limits and damage. Nothing in them is executed.
#include "trainer/weights/torch_file.h"

#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "core/random.h"
#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"
#include "tests/trainer/weights/torch_files.h"
#include "trainer/weights/pickle.h"
#include "trainer/weights/weight_names.h"

namespace lockstep::trainer::torch_file_test {
namespace {

class TorchFile : public testing::Test {
 protected:
  using Floats = std::vector<float>;
  std::string write(const std::string& bytes, const std::string& name = "w.pth") {
    std::string path = scratch_.path() + "/" + name;
    std::filesystem::remove(path);
    std::ofstream(path, std::ios::binary) << bytes;
    return path;
  }
  NamedTensors read(const std::string& bytes) { return read_all(open_weights(write(bytes)).tensors); }
  void expect_rejected(const std::string& bytes, const std::string& reason) {
    expect_error(Fault::checkpoint, {"w.pth", reason}, [&] { read(bytes); });
  }
  static std::string one(const std::string& value = pickled_view(0, {6}, {1})) {
    return pickled_dict({{"w", value}});
  }
  ScratchDirectory scratch_;
};

/// torch.save({"w": torch.nn.Parameter(torch.arange(6.).view(2, 3).t())}, file, pickle_protocol=4,
/// _use_new_zipfile_serialization=False)
TEST_F(TorchFile, bytes_written_by_pytorch_are_read) {
  const std::string hex =
      "8004950d000000000000008a0a6cfc9c46f9206aa850192e80049504000000000000004de9032e8004955800000000000000"
      "7d94288c1070726f746f636f6c5f76657273696f6e944de9038c0d6c6974746c655f656e6469616e94888c0a747970655f73"
      "697a6573947d94288c0573686f7274944b028c03696e74944b048c046c6f6e67944b0475752e800495c7000000000000007d"
      "948c0177948c0c746f7263682e5f7574696c73948c125f72656275696c645f706172616d6574657294939468028c125f7265"
      "6275696c645f74656e736f725f763294939428288c0773746f72616765948c05746f726368948c0c466c6f617453746f7261"
      "67659493948c0e3934363131393337383933363830948c03637075944b064e7494514b004b034b0286944b014b038694898c"
      "0b636f6c6c656374696f6e73948c0b4f726465726564446963749493942952947494529488681229529487945294732e8004"
      "9515000000000000005d948c0e393436313139333738393336383094612e0600000000000000000000000000803f00000040"
      "00004040000080400000a040";
  std::string bytes;
  for (std::size_t i = 0; i < hex.size(); i += 2)
    bytes += static_cast<char>(std::stoi(hex.substr(i, 2), nullptr, 16));
  const NamedTensor tensor = read(bytes).at("w");
  EXPECT_EQ(tensor.shape, (Shape{3, 2}));
  EXPECT_EQ(tensor.values, (Floats{0, 3, 1, 4, 2, 5}));
}

TEST_F(TorchFile, views_of_a_shared_storage_follow_their_offset_and_strides) {
  const std::string content = pickled_dict({{"sliced", pickled_view(1, {3}, {2})},
                                            {"expanded", pickled_view(4, {2, 2}, {0, 1})},
                                            {"scalar", pickled_view(5, {}, {})},
                                            {"empty", pickled_view(0, {0, 9}, {9, 1})}});
  for (const std::string& bytes : {torch_zip(content), torch_legacy(content)}) {
    const NamedTensors tensors = read(bytes);
    EXPECT_EQ(tensors.at("sliced").values, (Floats{1, 3, 5}));
    EXPECT_EQ(tensors.at("expanded").values, (Floats{4, 5, 4, 5}));
    EXPECT_EQ(tensors.at("scalar").values, (Floats{5}));
    EXPECT_TRUE(tensors.at("empty").values.empty());
  }
}

TEST_F(TorchFile, floating_point_types_and_byte_orders_are_converted) {
  const auto second = [&](const char* type, const std::string& storage, const char* order = "little") {
    return read(stored_zip({{"w/data.pkl", one(pickled_view(1, {1}, {1}, type)) + "."},
                            {"w/data/0", storage},
                            {"w/byteorder", order}}))
        .at("w")
        .values;
  };
  EXPECT_EQ(second("Double", raw_bytes<double>({0, 1.5, 0, 0, 0, 0})), Floats{1.5});
  EXPECT_EQ(second("Half", raw_bytes<std::uint16_t>({0, 0x3e00, 0, 0, 0, 0})), Floats{1.5});
  EXPECT_EQ(second("BFloat16", raw_bytes<std::uint16_t>({0, 0x3fc0, 0, 0, 0, 0})), Floats{1.5});
  EXPECT_EQ(second("BFloat16", raw_bytes<std::uint16_t>({0, 0xc03f, 0, 0, 0, 0}), "big"), Floats{1.5});
  EXPECT_TRUE(second("Int", six_floats()).empty());
}

TEST_F(TorchFile, model_entry_of_a_training_checkpoint_is_the_default) {
  const std::vector<WeightTarget> places{{"w", {6}, {{"w", "w"}}, {}}};
  const auto prefix = [&](const char* key, const char* wanted) {
    const std::string content =
        pickled_dict({{key, pickled_dict({{"net", one()}})}, {"ema", one()}, {"epoch", "K\3"}});
    return find_prefix(open_weights(write(torch_zip(content))), places, wanted);
  };
  EXPECT_EQ(prefix("state_dict", ""), "state_dict.net.");
  EXPECT_EQ(prefix("model", "net"), "model.net.");
  EXPECT_EQ(prefix("model", "ema"), "ema.");
  expect_error(Fault::checkpoint, {"more than once"}, [&] { prefix("teacher", ""); });
}

TEST_F(TorchFile, pickled_module_gives_its_state_dict) {
  const auto module = [](const std::string& parameters, const std::string& children) {
    return "cown\nNet\n)\x81" +
           pickled_dict({{"_parameters", parameters}, {"_modules", children}, {"cache", one()}}) + "b";
  };
  const NamedTensors tensors = read(torch_zip(module("}", pickled_dict({{"fc", module(one(), "}")}}))));
  ASSERT_EQ(tensors.size(), 1U);
  EXPECT_EQ(tensors.begin()->first, "fc.w");
}

TEST_F(TorchFile, folder_gives_its_file_or_all_shards) {
  const std::string shard = write(torch_zip(one()), "pytorch_model-1.bin");
  write(torch_legacy(pickled_dict({{"b", one()}})), "pytorch_model-2.bin");
  const std::string index =
      write(R"({"weight_map": {"w": "pytorch_model-1.bin", "b.w": "pytorch_model-2.bin"}})",
            "pytorch_model.bin.index.json");
  EXPECT_EQ(open_weights(scratch_.path()).tensors.size(), 2U);
  expect_error(Fault::checkpoint, {"one shard"}, [&] { static_cast<void>(open_weights(shard)); });
  std::filesystem::remove(index);
  write(torch_zip(one()), "pytorch_model.bin");
  EXPECT_EQ(open_weights(scratch_.path()).tensors.size(), 1U);
}

TEST_F(TorchFile, calls_are_not_executed) {
  const std::string marker = scratch_.path() + "/executed",
                    call = "cos\nmkdir\n" + pickled_text(marker) + "\x85R";
  EXPECT_EQ(read(torch_zip(pickled_dict({{"model", one()}, {"hook", call}}))).size(), 1U);
  expect_rejected(torch_zip(call), "no state dict");
  EXPECT_FALSE(std::filesystem::exists(marker));
}

TEST_F(TorchFile, views_outside_their_storage_are_rejected) {
  constexpr std::int64_t kHuge = std::int64_t{1} << 40;
  for (const std::string& view :
       {pickled_view(1, {6}, {1}), pickled_view(0, {4}, {2}), pickled_view(0, {2}, {}),
        pickled_view(0, {kHuge}, {0}), pickled_view(0, {kHuge, kHuge}, {kHuge, 1})})
    expect_rejected(torch_zip(one(view)), "exceeds its storage");
  expect_rejected(torch_zip(one(pickled_view(5, {2}, {-1}))), "invalid size");
  expect_rejected(torch_zip(one(), "short"), "wrong size");
  expect_rejected(torch_legacy(one(), "short"), "truncated");
}

TEST_F(TorchFile, limits_bound_size_depth_and_shared_references) {
  expect_rejected(torch_zip("X" + low_bytes(kMostPickleBytes, 4)), "limit");
  std::string deep = one(), doubling = "}q\1";
  for (int level = 0; level < 70; ++level) deep = one(deep);
  expect_rejected(torch_zip(deep), "nested");
  for (int level = 0; level < 50; ++level)
    doubling += pickled_dict({{std::string(200, 'a'), "h\1"}, {"b", "h\1"}}) + "q\1";
  expect_rejected(torch_zip(doubling), "limit");
  EXPECT_EQ(read(torch_zip(one() + "q\1" + pickled_text("cycle") + "h\1s")).size(), 1U);
}

/// torch.serialization.set_crc32_options(False) sets all checksums to 0.
TEST_F(TorchFile, checksums_are_verified_unless_all_are_omitted) {
  const std::map<std::string, std::string> members{{"w/data.pkl", "\x80\x02" + one() + "."},
                                                   {"w/data/0", six_floats()}};
  const std::string unchecked = stored_zip(members, {"w/data.pkl", "w/data/0"});
  EXPECT_EQ(read(unchecked).at("w").values, (Floats{0, 1, 2, 3, 4, 5}));
  expect_rejected(unchecked.substr(0, unchecked.size() / 2), "truncated");
  expect_rejected(stored_zip(members, {"w/data/0"}), "CRC");
  std::string flipped = stored_zip(members);
  flipped[flipped.find(six_floats())] = '\1';
  expect_rejected(flipped, "CRC");
}

TEST_F(TorchFile, random_damage_is_rejected_by_name_or_read_safely) {
  const std::string content = pickled_dict({{"model", one(pickled_view(0, {3, 2}, {1, 3}))}});
  int rejected = 0;
  for (std::uint64_t draw = 0; draw < 2000; ++draw) {
    const RandomSource random(5, "torch", draw);
    std::string bytes = draw % 4 == 0 ? torch_zip(content) : torch_legacy(content);
    for (std::uint64_t change = 0; change <= draw % 3; ++change)
      bytes[random.below(2 * change, bytes.size())] = static_cast<char>(random.below(2 * change + 1, 256));
    if (draw % 11 == 0) bytes.resize(random.below(9, bytes.size()));
    try {
      EXPECT_EQ(read(bytes).size(), 1U);
    } catch (const Error& error) {
      ++rejected;
      EXPECT_EQ(error.fault(), Fault::checkpoint) << error.what();
      EXPECT_NE(std::string(error.what()).find("w.pth"), std::string::npos) << error.what();
    }
  }
  EXPECT_GT(rejected, 1000);
}

}  // namespace
}  // namespace lockstep::trainer::torch_file_test
