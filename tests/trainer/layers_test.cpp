// A model as a list of layers: the built-in ones described so are the same to the last bit, and mistakes are
// told by the layer.
#include <gtest/gtest.h>

#include "core/random.h"
#include "data/hdf5/hdf5_file.h"
#include "models/zoo/model.h"
#include "tests/support/refusal.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/config_schema.h"

namespace lockstep::trainer::layers_test {
namespace {

/// 32 images of noise, large enough for LeNet.
void write_digits(const std::string& path) {
  constexpr std::int64_t kSamples = 32, kPixels = 784;
  std::vector<float> images;
  std::vector<std::int32_t> labels;
  const RandomSource random(1, "digits", 0);
  for (std::int64_t i = 0; i < kSamples * kPixels; ++i)
    images.push_back(random.normal(static_cast<std::uint64_t>(i)));
  for (std::int64_t i = 0; i < kSamples; ++i) labels.push_back(static_cast<std::int32_t>(i % 10));
  data::Hdf5File file = data::Hdf5File::create(path);
  file.make_group("/train");
  file.make_dataset("/train/image", Dtype::f32, Shape{kSamples, 1, 28, 28})
      .write_rows(0, kSamples, flat(std::span(images)));
  file.make_dataset("/train/label", Dtype::i32, Shape{kSamples})
      .write_rows(0, kSamples, flat(std::span(labels)));
  file.close();
}

Hashes train_on_digits(const std::string& model) {
  const ScratchDirectory scratch;
  write_digits(scratch.path() + "/digits.h5");
  const Config config = Config::parse("model: " + model + "\ndata: {files: [" + scratch.path() +
                                          "/digits.h5]}\nbatch: {global: 8}\ntrain: {steps: 3}\n"
                                          "rate: {peak: 0.05}\ndevice: reference\neval: {microbatches: 1}\n",
                                      "digits.yaml", {}, config_schema());
  return hashes_of(run_tiny(config, 1, {.run_directory = scratch.path()}));
}

TEST(Layers, describe_lenet_bit_for_bit) {
  const Hashes listed = train_on_digits(
      "{name: layers, layers: {list: [conv 6 kernel=5 padding=2 name=conv1, relu, max_pool, conv 16 kernel=5 "
      "padding=0 name=conv2, relu, max_pool, flatten, linear 120 name=fc1, relu, linear 84 name=fc2, relu, "
      "linear name=fc3]}}");
  EXPECT_EQ(listed, train_on_digits("lenet"));
}

TEST(Layers, describe_cnn_bit_for_bit) {
  const auto with_dropout = [](const std::string& name) {
    return train_once("images",
                      {"model.name=layers",
                       "model.layers.list=[conv 4 name=stage1.conv1, norm name=stage1.bn1, relu, max_pool, "
                       "flatten, dropout 0.25 name=" +
                           name + ", linear name=fc]"},
                      2);
  };
  const Hashes built_in = train_once("images", {}, 2);
  EXPECT_EQ(with_dropout("dropout1"), built_in);
  EXPECT_NE(with_dropout("another"), built_in) << "another name draws another mask";
}

TEST(Layers, gelu_is_the_tanh_approximation_unless_exact_is_asked_for) {
  const auto trained = [](const std::string& gelu) {
    return train_once("images", {"model.name=layers", "model.layers.list=[flatten, " + gelu + ", linear]"},
                      1);
  };
  EXPECT_EQ(trained("gelu tanh"), trained("gelu"));
  EXPECT_NE(trained("gelu exact"), trained("gelu"));
}

/// Builds a list of layers for images [1, 6, 6] of three classes.
models::Graph build(const std::string& list) {
  const auto& row = models::models().row("layers");
  const auto model = row.make(Options::of(row.settings, {{"list", list}}));
  const models::Task task{.input = {1, 6, 6}, .target = {}, .classes = 3};
  return models::build_graph(*model, task, 2, nullptr);
}

TEST(Layers, conv_before_a_norm_has_a_bias_where_the_list_asks_for_one) {
  const auto slots = [](const std::string& conv) {
    return build("[" + conv + ", norm, flatten, linear]").parameters().size();
  };
  EXPECT_EQ(slots("conv 4 bias=true"), 6U);
  for (const char* conv : {"conv 4", "conv 4 bias=false"}) EXPECT_EQ(slots(conv), 5U) << conv;
}

TEST(Layers, norm_adds_the_epsilon_that_the_list_asks_for) {
  const auto epsilon = [](const std::string& norm) {
    const models::Graph graph = build("[" + norm + ", flatten, linear]");
    return std::get<models::BatchNorm>(graph.nodes().front().spec).epsilon;
  };
  EXPECT_EQ(epsilon("norm epsilon=1e-3"), 1e-3f);
  EXPECT_EQ(epsilon("norm"), models::BatchNorm{}.epsilon);
}

TEST(Layers, mistakes_are_told_by_number_and_shape) {
  const std::pair<const char*, std::vector<std::string>> cases[] = {
      {"[]", {"has no layers"}},
      {"[conv 4, rellu]", {"layer 1, 'rellu'", "unknown layer"}},
      {"[conv 4 kernal=5]", {"layer 0, 'conv 4 kernal=5'", "'kernal'"}},
      {"[conv four]", {"layer 0, 'conv four'", "channels"}},
      {"[gelu none]", {"layer 0, 'gelu none'", "tanh|exact"}},
      {"[norm epsilon=0]", {"layer 0, 'norm epsilon=0'", "epsilon"}},
      {"[conv 4 5]", {"layer 0", "'5'"}},
      {"[max_pool 4, max_pool 4]", {"layer 1, 'max_pool 4', with input shape [1, 1, 1]"}},
      {"[conv 4, linear 3]", {"layer 1, 'linear 3', with input shape [4, 6, 6]"}},
      {"[flatten, linear 10]", {"layer 1, 'linear 10' is the last layer and outputs shape [10]", "[3]"}},
  };
  for (const auto& [list, words] : cases)
    expect_error(Fault::config, words, [text = list] { (void)build(text); });
  (void)build("[conv 4, norm, relu, residual 8 stride=2, global_pool, linear]");
}

}  // namespace
}  // namespace lockstep::trainer::layers_test
