// Images that stay in the GPU's memory: training and evaluation have the bits of images that the host cuts.
#include <gtest/gtest.h>

#include "comm/worlds.h"
#include "core/random.h"
#include "data/hdf5/hdf5_file.h"
#include "data/loader/store_images.h"
#include "tests/support/gpu.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/data_sets.h"

namespace lockstep::trainer::stored_images_test {
namespace {

void write_split(data::Hdf5File& out, const std::string& split, std::int64_t count) {
  const RandomSource random(5, split, 0);
  std::vector<std::uint8_t> images(static_cast<std::size_t>(count * 3 * 9 * 8));
  std::vector<std::int32_t> labels(static_cast<std::size_t>(count));
  for (std::size_t i = 0; i < images.size(); ++i) images[i] = static_cast<std::uint8_t>(random.below(i, 256));
  for (std::size_t i = 0; i < labels.size(); ++i) labels[i] = static_cast<std::int32_t>(i % 3);
  out.make_group("/" + split);
  out.make_dataset("/" + split + "/image", Dtype::u8, Shape{count, 3, 9, 8})
      .write_rows(0, count, flat(std::span(images)));
  out.make_dataset("/" + split + "/label", Dtype::i32, Shape{count})
      .write_rows(0, count, flat(std::span(labels)));
}

class StoredImagesOnGpu : public ::testing::Test {
 protected:
  StoredImagesOnGpu() {
    data::Hdf5File out = data::Hdf5File::create(scratch_.path() + "/images.h5");
    write_split(out, "train", 70);
    write_split(out, "test", 22);
    out.set_attribute("/", "classes", std::int64_t{3});
    out.set_attribute("/", "mean", std::string("0.41, 0.5, 0.6"));
    out.set_attribute("/", "deviation", std::string("0.2, 0.3, 0.25"));
    out.flush();
  }

  /// `device_mb` as the setting takes it.
  [[nodiscard]] Outcome run(Overrides settings, const std::string& device_mb) const {
    const std::string where = scratch_.path() + "/" + std::to_string(runs_++);
    std::filesystem::create_directories(where);
    for (const char* more : {"device.name=cuda", "device.cuda.tune=false", "train.epochs=0", "train.steps=12",
                             "train.reproducible=true", "allreduce.name=recursive_doubling"})
      settings.emplace_back(more);
    settings.push_back("data.device_mb=" + device_mb);
    return run_tiny(tiny_config(scratch_.path(), "images", settings), 1, {.run_directory = where});
  }

  /// Whether the GPU takes the images of both sets.
  void expect_stored(const Overrides& settings, bool stored) const {
    const Config config = tiny_config(scratch_.path(), "images", settings);
    const Options data = config.section("data");
    const auto trained = open_dataset(config), evaluated = open_evaluation_set(config);
    EXPECT_EQ(data::store_images(*trained, data, true, kGpu) != nullptr, stored);
    EXPECT_EQ(data::store_images(*evaluated, data, false, kGpu) != nullptr, stored);
    EXPECT_EQ(data::stored_image_bytes(*trained, data, true, kGpu), stored ? 70 * 3 * 9 * 8 : 0);
    EXPECT_EQ(data::store_images(*trained, data, true, Device{}), nullptr);
  }

  void expect_same_bits(const Overrides& settings) const {
    const Outcome stored = run(settings, "512"), cut = run(settings, "0");
    EXPECT_EQ(stored.end.parameter_hash, cut.end.parameter_hash);
    EXPECT_EQ(stored.evaluation.values, cut.evaluation.values);
  }

  ScratchDirectory scratch_;
  mutable int runs_ = 0;
};

const Overrides kConvolution = {"model.name=layers",
                                "model.layers.list=[conv 4, norm, gelu, flatten, linear]"};

Overrides with(Overrides base, const Overrides& more) {
  base.insert(base.end(), more.begin(), more.end());
  return base;
}

TEST_F(StoredImagesOnGpu, are_fed_whole) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  expect_stored(kConvolution, true);
  expect_same_bits(kConvolution);
  expect_same_bits({"model.name=mlp"});
  expect_same_bits(with(kConvolution, {"eval.views=6"}));
  expect_same_bits(
      with(kConvolution, {"allreduce.name=auto", "allreduce.auto.cache=false", "train.reproducible=false"}));
}

TEST_F(StoredImagesOnGpu, are_cropped_mirrored_and_blanked) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  const Overrides crop = with(kConvolution, {"data.crop=padded", "data.crop_padding=3", "data.flip=true"});
  expect_same_bits(crop);
  expect_same_bits(with(crop, {"data.crop_border=reflect", "data.flip_order=alternating", "eval.views=6"}));
  expect_same_bits(with(crop, {"data.cutout=4", "data.size=6", "train.precision=bf16"}));
  expect_same_bits(with(kConvolution, {"data.flip=true", "eval.views=2"}));
}

TEST_F(StoredImagesOnGpu, are_left_to_the_host_where_they_are_resized) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  const Overrides resized = with(kConvolution, {"data.crop=resized", "data.size=5"});
  expect_stored(resized, false);
  expect_same_bits(resized);
}

TEST_F(StoredImagesOnGpu, are_left_to_the_host_where_they_take_too_much_or_ranks_share_files_out) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  expect_stored({"data.device_mb=0"}, false);
  const Config config = tiny_config(scratch_.path(), "images", {"data.sharding=files"});
  EXPECT_EQ(data::store_images(*open_dataset(config), config.section("data"), true, kGpu), nullptr);
}

}  // namespace
}  // namespace lockstep::trainer::stored_images_test
