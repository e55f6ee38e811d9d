// Samples kept for people to look at, and the loss told of each.
#include "trainer/builtin/examples.h"

#include <gtest/gtest.h>

#include "tests/data/data_files.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/builtin/data_sets.h"

namespace lockstep::trainer::examples_test {
namespace {

TEST(Examples, of_masks_have_the_mean_loss_of_the_pixels_that_count) {
  const data::TemporaryFolder folder;
  auto file = data::Hdf5File::create(folder.file("masks.h5"));
  file.make_group("/train");
  data::put(file, "/train/image", Shape{3, 1, 2, 2}, std::vector<float>(12));
  data::put(file, "/train/label", Shape{3, 2, 2}, std::vector<std::int32_t>(12));
  file.set_attribute("/", "classes", std::int64_t{2});
  file.flush();
  const Config config = Config::parse("model: unet\n", "test",
                                      {"data.files=[" + folder.file("masks.h5") + "]"}, config_schema());
  const auto samples = open_dataset(config);
  const Options settings = config.section("data");
  const data::LoaderSpec spec = data::describe_samples(*samples, settings, false);

  ExampleCollector keeper(*samples, spec, settings, 1);
  const std::vector<float> input(12), losses{1, 1, 1, 1, /**/ -1, -1, -1, -1, /**/ -1, 3, -1, -1};
  const std::vector<std::int32_t> labels(12);
  keeper.look(
      {.losses = losses, .target = labels.data(), .target_shape = {3, 2, 2}, .rows = 3},
      {.tensors = {{.name = "input", .data = input.data()}, {.name = "target", .data = labels.data()}},
       .rows = 3,
       .indices = {0, 1, 2}});
  std::vector<double> told;
  for (const Example& example : keeper.examples()) {
    EXPECT_TRUE(example.hardest) << "nothing of the sample in the middle counts";
    told.push_back(example.loss);
  }
  EXPECT_EQ(told, (std::vector<double>{3, 1}));
}

}  // namespace
}  // namespace lockstep::trainer::examples_test
