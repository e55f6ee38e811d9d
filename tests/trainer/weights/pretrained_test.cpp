// Pretrained weights of timm and transformers: tensor names, input channels and input normalisation.
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "data/hdf5/hdf5_file.h"
#include "tests/support/refusal.h"
#include "tests/support/stored_weights.h"
#include "tests/support/tiny_run.h"
#include "tests/trainer/weights/weights_subject.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/weights/published_normalisation.h"
#include "trainer/weights/weight_match.h"

namespace lockstep::trainer::pretrained_test {
namespace {

using Numbers = std::vector<double>;

TEST(PretrainedNames, transformers_and_timm_names_reach_the_right_parameters) {
  const std::map<std::string, std::string> names{
      {"conv1.weight", "resnet.embedder.embedder.convolution.weight"},
      {"bn1.running_var", "resnet.embedder.embedder.normalization.running_var"},
      {"layer3.22.conv3.weight", "resnet.encoder.stages.2.layers.22.layer.2.convolution.weight"},
      {"layer1.0.bn1.bias", "encoder.stages.0.layers.0.layer.0.normalization.bias"},
      {"layer2.0.downsample.0.weight", "resnet.encoder.stages.1.layers.0.shortcut.convolution.weight"},
      {"layer2.0.downsample.1.weight", "resnet.encoder.stages.1.layers.0.shortcut.normalization.weight"},
      {"fc.weight", "classifier.1.weight"},
      {"classifier.0.weight", "pre_logits.fc1.weight"}};
  NamedTensors tensors;
  std::vector<WeightTarget> places{{"layer3.2.conv3.weight", {1, 2}, {}, {}}};  // not in the file
  for (const auto& [ours, theirs] : names) {
    tensors[theirs] = {theirs.starts_with("pre_logits") ? Shape{1, 2, 1, 1} : Shape{1, 2}, {1, 2}};
    places.push_back({ours, {1, 2}, {{ours, ours}}, {}});
  }
  const WeightFile file{"w", lend(tensors)};
  add_other_names(places, file.tensors);
  const Matching found = match_weights(file, places, {}, {});
  ASSERT_EQ(found.matches.size(), names.size());
  for (const Match& match : found.matches) EXPECT_EQ(match.sources.at(0).name, names.at(match.place->name));
  EXPECT_EQ(found.misfits.size(), 1U);
}

/// A replica has the parameter order of a real run, which identifies the first layer.
TEST(PretrainedChannels, rgb_filters_are_summed_for_grey_and_repeated_for_more_channels) {
  const auto replica = [](std::int64_t channels) {
    data::LoaderSpec spec;
    spec.input = {channels, 8, 8};
    spec.target_dtype = Dtype::i32;
    spec.classes = 2;
    const Config config = tiny_config(".", "images", {"model.name=resnet"});
    return GraphReplica(config, spec, module_options(config, Device{}, 2, false));
  };
  const Subject rgb("resnet", {}, models::images({3, 8, 8}, 2), 1);
  GraphReplica grey = replica(1), four = replica(4);
  const NamedTensors tensors = collect_weights(*rgb.model, rgb.store);
  const std::vector<float>& filters = tensors.at("conv1.weight").values;
  const auto load = [&](GraphReplica& into, const WeightOptions& options) {
    return assign_weights(tensors, "w", into.model(), into.store(), options).at(0);
  };
  expect_says(load(grey, {MismatchPolicy::new_head}), "summed over RGB");
  EXPECT_EQ(grey.store().read("conv1.weight")[9 + 4], filters[27 + 4] + filters[36 + 4] + filters[45 + 4]);
  expect_says(load(four, {MismatchPolicy::new_head}), "repeated");
  EXPECT_EQ(four.store().read("conv1.weight")[36 + 27 + 4], 0.75F * filters[27 + 4]);
  expect_says(load(grey, {.grey_from_rgb = true}), "summed over RGB");
  expect_says(refusal([&] { load(grey, {}); }), "conv1.weight");
  expect_says(refusal([&] { load(four, {.grey_from_rgb = true}); }), "conv1.weight");
}

class PretrainedNormalisation : public testing::Test {
 protected:
  PretrainedNormalisation() {
    std::filesystem::create_directory(at("hub"));
    std::ofstream(at("hub/config.json"))
        << R"({"pretrained_cfg": {"mean": [0.25, 0.5, 0.75], "std": [1, 2, 3]}})";
    write_images(3);
  }
  [[nodiscard]] std::string at(const std::string& name) const { return scratch_.path() + "/" + name; }
  void write_images(std::int64_t channels) const {
    std::vector<std::uint8_t> pixels(static_cast<std::size_t>(channels * 72), 9), labels{0, 1};
    auto file = data::Hdf5File::create(at("images.h5"));
    file.make_dataset("/image", Dtype::u8, {2, channels, 6, 6}).write_rows(0, 2, flat(std::span(pixels)));
    file.make_dataset("/label", Dtype::u8, {2}).write_rows(0, 2, flat(std::span(labels)));
    file.close();
  }
  [[nodiscard]] Config config(Overrides overrides = {}, const std::string& resumed = "") const {
    overrides.insert(overrides.begin(), "init.weights=" + at("hub"));
    return with_initial_normalisation(tiny_config(scratch_.path(), "images", overrides), resumed);
  }
  void record_run(const Config& used) const {
    std::filesystem::create_directories(at("run/checkpoints/step-1"));
    std::ofstream(at("run/config.yaml")) << used.resolved();
    write_saved_schema(at("run"), *open_dataset(used), used.section("data"));
  }
  [[nodiscard]] std::string warning(const Config& used) const {
    return normalisation_mismatch(at("hub"), *open_dataset(used), used.section("data"));
  }
  static Numbers mean(const Config& used) { return used.section("data").reals("mean"); }
  const Numbers published_{0.25, 0.5, 0.75};

 private:
  ScratchDirectory scratch_;
};

TEST_F(PretrainedNormalisation, is_used_and_reported_unless_the_user_chose_another) {
  EXPECT_EQ(mean(config()), published_);
  EXPECT_EQ(config().section("data").reals("deviation"), (Numbers{1, 2, 3}));
  expect_says(config().notes().at(0), "[0.25,0.5,0.75]");
  EXPECT_EQ(warning(config()), "");
  for (const char* choice : {"data.mean=[0.1]", "data.normalise=false", "init.normalisation=data"}) {
    EXPECT_NE(mean(config({choice})), published_);
    expect_says(warning(config({choice})), "[0.25,0.5,0.75]");
  }
}

TEST_F(PretrainedNormalisation, is_averaged_for_grey_images_and_only_reported_for_floats) {
  write_images(1);
  EXPECT_EQ(mean(config()), Numbers{0.5});
  EXPECT_EQ(warning(config()), "");
  write_tiny_images(at("images.h5"));
  EXPECT_TRUE(mean(config()).empty());
  expect_says(warning(config()), "data.mean=[0.5]");
  EXPECT_EQ(mean(config({"init.normalisation=weights"})), Numbers{0.5});
}

TEST_F(PretrainedNormalisation, resume_and_further_fine_tuning_keep_what_the_run_used) {
  record_run(config({"init.normalisation=data"}));
  EXPECT_TRUE(mean(config({}, at("run"))).empty());
  record_run(config());
  std::filesystem::remove_all(at("hub"));
  EXPECT_EQ(mean(config({}, at("run"))), published_);
  EXPECT_EQ(mean(config({"init.weights=" + at("run")})), published_);
  expect_error(Fault::config, {"no normalisation"},
               [&] { static_cast<void>(config({"init.normalisation=weights"})); });
}

TEST_F(PretrainedNormalisation, image_processor_options_are_converted_and_checked) {
  const auto scale = [&](const std::string& entries) {
    std::ofstream(at("hub/preprocessor_config.json")) << "{" << entries << "}";
    const InputScale found = published_normalisation(at("hub/pytorch_model.bin")).value();
    return Numbers{found.mean.at(0), found.deviation.at(0)};
  };
  EXPECT_EQ(scale(R"("image_mean": [0.5], "image_std": 0.25, "rescale_factor": 0.00392156862745098)"),
            (Numbers{0.5, 0.25}));
  EXPECT_EQ(scale(R"("image_mean": 127.5, "image_std": 255, "do_rescale": false)"), (Numbers{0.5, 1}));
  EXPECT_EQ(scale(R"("image_mean": 0.5, "image_std": 0.5, "do_normalize": false)"), (Numbers{0, 1}));
  for (const std::string deviation : {"0", "[]", "\"a\"", "["})
    expect_error(Fault::checkpoint, {"preprocessor_config.json"},
                 [&] { scale(R"("image_mean": 0, "image_std": )" + deviation); });
  EXPECT_FALSE(published_normalisation(at("hub/unrelated.h5")));
}

}  // namespace
}  // namespace lockstep::trainer::pretrained_test
