// Names and layouts of files from elsewhere: whatever prefix all names share, second copies of the model,
// what lies beside it, and linear layers the other way round.
#include <gtest/gtest.h>

#include <fstream>

#include "tests/support/scratch_directory.h"
#include "tests/support/stored_weights.h"
#include "tests/trainer/weights/weights_subject.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer::weight_names_test {
namespace {

using models::images;
using models::tokens;

Subject resnet(std::uint64_t seed) { return {"resnet", {}, images({3, 32, 32}, 10), seed}; }
Subject gpt2(std::uint64_t seed) {
  return {"gpt2", {{"layers", "2"}, {"width", "8"}, {"heads", "2"}}, tokens(6, 11), seed};
}
Subject mlp(std::uint64_t seed) { return {"mlp", {{"hidden", "[7]"}}, images({1, 3, 3}, 4), seed}; }

NamedTensors behind(const std::string& prefix, const NamedTensors& tensors) {
  NamedTensors named;
  for (const auto& [name, tensor] : tensors) named[prefix + name] = tensor;
  return named;
}
NamedTensors weights_of(const Subject& subject) { return collect_weights(*subject.model, subject.store); }
std::string joined(const std::vector<std::string>& notes) {
  std::string text;
  for (const std::string& note : notes) text += note + "\n";
  return text;
}

TEST(WeightNames, any_prefix_that_all_names_share_is_taken_off_and_told) {
  for (auto make : {resnet, gpt2, mlp}) {
    const Subject from = make(1);
    for (const std::string prefix : {"module.", "_orig_mod.", "module._orig_mod.", "my.own.net2."}) {
      Subject into = make(2);
      const auto notes = assign_weights(behind(prefix, weights_of(from)), "w", *into.model, into.store);
      EXPECT_EQ(from.store.parameter_hash(), into.store.parameter_hash()) << prefix;
      EXPECT_EQ(from.store.state_hash(), into.store.state_hash()) << prefix;
      expect_says(joined(notes), "'" + prefix + "'");
    }
    Subject into = make(2);
    EXPECT_EQ(joined(assign_weights(weights_of(from), "w", *into.model, into.store)), "");
  }
}

/// GPT-2 weights of 2 heads in a folder as Hugging Face publishes them.
class PublishedGpt2 : public testing::Test {
 protected:
  PublishedGpt2() { export_safetensors(at("model.safetensors"), *from_.model, from_.store); }
  [[nodiscard]] std::string at(const std::string& name) const { return folder_.path() + "/" + name; }
  [[nodiscard]] std::vector<std::string> load(const std::string& config, const std::string& path,
                                              MismatchPolicy misfits = MismatchPolicy::refuse) const {
    std::ofstream(at("config.json")) << config;
    Subject into = gpt2(2);
    auto notes = load_weights(path, *into.model, into.store, {misfits});
    EXPECT_EQ(from_.store.parameter_hash(), into.store.parameter_hash());
    return notes;
  }
  ScratchDirectory folder_;
  Subject from_ = gpt2(1);
};

TEST_F(PublishedGpt2, other_heads_than_its_config_says_are_refused_with_the_setting) {
  for (const MismatchPolicy misfits :
       {MismatchPolicy::refuse, MismatchPolicy::new_head, MismatchPolicy::new_slots}) {
    for (const std::string& path : {folder_.path(), at("model.safetensors")}) {
      EXPECT_EQ(joined(load(R"({"n_head": 2, "n_layer": 2})", path, misfits)), "");
      try {
        static_cast<void>(load(R"({"n_head": 4})", path, misfits));
        ADD_FAILURE() << "loaded " << path;
      } catch (const Error& error) {
        expect_says(error.what(), "config.json' specifies n_head 4, but the model has 2");
        EXPECT_EQ(error.hint(), "set model.gpt2.heads to 4");
      }
    }
  }
}

TEST_F(PublishedGpt2, what_no_setting_takes_is_noted) {
  const std::string same = R"({"activation_function": "gelu_new", "layer_norm_epsilon": 1e-05,
      "scale_attn_weights": true, "scale_attn_by_inverse_layer_idx": false})";
  EXPECT_EQ(joined(load(same, folder_.path())), "");
  for (const std::string other :
       {R"({"activation_function": "relu"})", R"({"layer_norm_epsilon": 1e-06})",
        R"({"scale_attn_weights": false})", R"({"scale_attn_by_inverse_layer_idx": true})"}) {
    const std::string key = other.substr(2, other.find('"', 2) - 2);
    expect_says(joined(load(other, folder_.path())), "specifies " + key);
  }
}

TEST(WeightNames, prefix_of_a_part_of_the_names_is_none) {
  const Subject from = resnet(1);
  Subject into = resnet(2);
  NamedTensors tensors = behind("module.", weights_of(from));
  tensors["conv1.weight"] = std::move(tensors["module.conv1.weight"]);
  tensors.erase("module.conv1.weight");
  expect_says(refusal([&] { assign_weights(tensors, "w", *into.model, into.store); }),
              "missing keys 'conv1.weight'");
}

TEST(WeightNames, averaged_copy_beside_bare_names_is_passed_over_and_can_be_chosen) {
  const Subject from = resnet(1), averaged = resnet(3);
  NamedTensors tensors = weights_of(from);
  tensors.merge(behind("ema.", weights_of(averaged)));
  Subject into = resnet(2);
  expect_says(joined(assign_weights(tensors, "w", *into.model, into.store)), "ignored unexpected keys");
  EXPECT_EQ(into.store.parameter_hash(), from.store.parameter_hash());
  for (const char* prefix : {"ema", "ema."}) {
    assign_weights(tensors, "w", *into.model, into.store, {MismatchPolicy::refuse, prefix});
    EXPECT_EQ(into.store.parameter_hash(), averaged.store.parameter_hash());
  }
  expect_says(refusal([&] {
                assign_weights(tensors, "w", *into.model, into.store, {MismatchPolicy::refuse, "teacher"});
              }),
              "no tensor name in 'w' begins with 'teacher.'");
}

TEST(WeightNames, shortcuts_and_last_layer_of_a_cifar_resnet_may_be_called_as_in_torchvision) {
  const auto make = [](std::uint64_t seed) {
    return Subject("resnet", {{"depth", "20"}, {"shortcut", "B"}}, images({3, 32, 32}, 10), seed);
  };
  const Subject from = make(1);
  NamedTensors renamed;
  for (auto& [name, tensor] : weights_of(from)) {
    std::string theirs = name;
    for (const auto& [ours, other] : {std::pair("shortcut", "downsample"), std::pair("linear", "fc")})
      if (const auto at = theirs.find(ours); at != std::string::npos)
        theirs.replace(at, std::string_view(ours).size(), other);
    renamed[theirs] = tensor;
  }
  ASSERT_TRUE(renamed.contains("layer2.0.downsample.1.running_var") && renamed.contains("fc.bias"));
  Subject into = make(2);
  EXPECT_EQ(joined(assign_weights(renamed, "w", *into.model, into.store)), "");
  EXPECT_EQ(into.store.parameter_hash(), from.store.parameter_hash());
  EXPECT_EQ(into.store.state_hash(), from.store.state_hash());
}

TEST(WeightNames, two_copies_behind_prefixes_are_a_question) {
  const Subject from = resnet(1);
  NamedTensors tensors = behind("student.", weights_of(from));
  tensors.merge(behind("teacher.", weights_of(from)));
  Subject into = resnet(2);
  expect_says(refusal([&] { assign_weights(tensors, "w", *into.model, into.store); }),
              "prefixes 'student.' and 'teacher.'");
}

TEST(WeightNames, what_lies_beside_the_model_is_named) {
  const Subject from = resnet(1);
  NamedTensors tensors = behind("model.", weights_of(from));
  tensors["criterion.weight"] = {Shape{10}, std::vector<float>(10)};
  Subject into = resnet(2);
  expect_says(joined(assign_weights(tensors, "w", *into.model, into.store)), "'criterion.weight'");
  EXPECT_EQ(into.store.parameter_hash(), from.store.parameter_hash());
}

/// As nanoGPT keeps them: nn.Linear's order, square matrices too.
NamedTensors in_linear_order(NamedTensors tensors) {
  for (auto& [name, tensor] : tensors) {
    const bool matrix =
        name.ends_with("c_attn.weight") || name.ends_with("c_proj.weight") || name.ends_with("c_fc.weight");
    if (!matrix) continue;
    const std::vector<float> before = tensor.values;
    const std::int64_t rows = tensor.shape[0], cols = tensor.shape[1];
    for (std::int64_t i = 0; i < rows * cols; ++i)
      tensor.values[static_cast<std::size_t>(i % cols * rows + i / cols)] =
          before[static_cast<std::size_t>(i)];
    tensor.shape = {cols, rows};
  }
  return tensors;
}

TEST(WeightNames, matrices_in_the_order_of_linear_layers_are_found_by_shape) {
  const Subject from = gpt2(1);
  NamedTensors tensors = behind("_orig_mod.", in_linear_order(weights_of(from)));
  tensors["_orig_mod.lm_head.weight"] = tensors.at("_orig_mod.transformer.wte.weight");
  Subject into = gpt2(2);
  expect_says(joined(assign_weights(tensors, "w", *into.model, into.store)), "nn.Linear");
  EXPECT_EQ(into.store.parameter_hash(), from.store.parameter_hash());
}

TEST(WeightNames, matrices_of_both_orders_are_refused) {
  const Subject from = gpt2(1);
  NamedTensors tensors = weights_of(from), linear = in_linear_order(tensors);
  tensors["transformer.h.0.mlp.c_fc.weight"] = linear.at("transformer.h.0.mlp.c_fc.weight");
  Subject into = gpt2(2);
  expect_says(refusal([&] { assign_weights(tensors, "w", *into.model, into.store); }),
              "'transformer.h.0.mlp.c_fc.weight' has shape [32, 8]");
}

TEST(WeightNames, square_matrices_alone_tell_no_order) {
  NamedTensors tensors = weights_of(gpt2(1));
  std::erase_if(tensors, [](const auto& each) { return !each.first.ends_with("attn.c_proj.weight"); });
  Subject into = gpt2(2);
  expect_says(refusal([&] { assign_weights(tensors, "w", *into.model, into.store); }),
              "only square matrices");
}

}  // namespace
}  // namespace lockstep::trainer::weight_names_test
