// Weights whose first or last layer has another shape: drawn anew and named at the start of a training,
// refused in an evaluation; a file of another model is refused by both.
#include <gtest/gtest.h>

#include "tests/support/stored_weights.h"
#include "tests/support/tiny_run.h"
#include "tests/trainer/weights/weights_subject.h"
#include "trainer/weights/safetensors.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer::fine_tune_weights_test {
namespace {

using models::fields;
using models::images;
using models::tokens;

const WeightOptions kNewHead{MismatchPolicy::new_head, ""}, kNewSlots{MismatchPolicy::new_slots, ""};

/// Starts `into` from `tensors`; what was told.
std::string start(const NamedTensors& tensors, Subject& into, const WeightOptions& options = kNewHead) {
  std::string text;
  for (const std::string& note : assign_weights(tensors, "w", *into.model, into.store, options))
    text += note + "\n";
  return text;
}

void expect_only_new(const Subject& from, const Subject& into, const Subject& initial,
                     const std::vector<std::string>& fresh) {
  for (const SlotLayout* layout : {&into.store.layout(), &into.store.state_layout()}) {
    for (const Slot& slot : layout->slots()) {
      const bool drawn = std::ranges::find(fresh, slot.name) != fresh.end();
      EXPECT_EQ(into.store.read(slot.name), (drawn ? initial : from).store.read(slot.name)) << slot.name;
    }
  }
}

struct Case {
  const char* model;
  models::Given given;
  models::Task theirs, ours;
  std::vector<std::string> fresh;
};

TEST(FineTuneWeights, layers_that_depend_on_the_data_are_drawn_anew_and_named) {
  const std::vector<Case> cases{
      {"resnet", {}, images({3, 32, 32}, 10), images({3, 32, 32}, 4), {"linear.weight", "linear.bias"}},
      {"resnet", {}, images({2, 32, 32}, 10), images({1, 32, 32}, 10), {"conv1.weight"}},
      {"mlp", {{"hidden", "[7]"}}, images({1, 3, 3}, 4), images({1, 3, 3}, 2), {"fc2.weight", "fc2.bias"}},
      {"unet",
       {{"channels", "3"}, {"levels", "2"}},
       fields({2, 8, 8}, {2, 8, 8}),
       fields({2, 8, 8}, {1, 8, 8}),
       {"head.weight", "head.bias"}},
      {"gpt2",
       {{"layers", "1"}, {"width", "8"}, {"heads", "2"}},
       tokens(6, 11),
       tokens(6, 13),
       {"transformer.wte.weight"}}};
  for (const Case& each : cases) {
    SCOPED_TRACE(std::string(each.model) + " " + each.fresh[0]);
    const Subject from(each.model, each.given, each.theirs, 1), initial(each.model, each.given, each.ours, 2);
    Subject into(each.model, each.given, each.ours, 2);
    NamedTensors tensors = collect_weights(*from.model, from.store);
    if (std::string(each.model) == "gpt2") tensors["lm_head.weight"] = tensors.at("transformer.wte.weight");
    const std::string told = start(tensors, into);
    for (const std::string& name : each.fresh) expect_says(told, "'" + name + "' (");
    expect_only_new(from, into, initial, each.fresh);
    const auto hash = into.store.parameter_hash();
    EXPECT_NE(refusal([&] { assign_weights(tensors, "w", *into.model, into.store); }), "no error");
    EXPECT_EQ(into.store.parameter_hash(), hash);
  }
}

Subject resnet(std::uint64_t seed) { return {"resnet", {}, images({3, 32, 32}, 10), seed}; }

TEST(FineTuneWeights, a_missing_bias_of_the_head_is_drawn_anew) {
  const Subject from = resnet(1), initial = resnet(2);
  Subject into = resnet(2);
  NamedTensors tensors = collect_weights(*from.model, from.store);
  tensors.erase("linear.bias");
  expect_says(start(tensors, into), "'linear.bias' (missing from the file)");
  expect_only_new(from, into, initial, {"linear.bias"});
}

TEST(FineTuneWeights, a_head_of_several_layers_makes_room_for_ours) {
  const Subject from = resnet(1), initial = resnet(2);
  Subject into = resnet(2);
  NamedTensors tensors = collect_weights(*from.model, from.store);
  tensors.erase("linear.bias");
  tensors.erase("linear.weight");
  for (const char* name : {"linear.0.weight", "linear.2.weight", "auxiliary.weight"})
    tensors[name] = {Shape{1}, {0}};
  expect_says(start(tensors, into), "'auxiliary.weight', 'linear.0.weight', 'linear.2.weight'");
  expect_only_new(from, into, initial, {"linear.weight", "linear.bias"});
}

TEST(FineTuneWeights, layers_within_are_new_only_where_asked_for) {
  const Subject from = resnet(1), initial = resnet(2);
  Subject into = resnet(2);
  NamedTensors tensors = collect_weights(*from.model, from.store);
  tensors.erase("layer2.0.conv1.weight");
  expect_says(refusal([&] { start(tensors, into); }), "'layer2.0.conv1.weight' (missing from the file)");
  expect_says(start(tensors, into, kNewSlots), "'layer2.0.conv1.weight'");
  expect_only_new(from, into, initial, {"layer2.0.conv1.weight"});
}

TEST(FineTuneWeights, settings_tell_what_may_be_new_and_evaluation_takes_the_prefix_alone) {
  const Subject from = resnet(1);
  const std::string path = scratch("x.safetensors");
  NamedTensors tensors;
  for (const auto& [name, tensor] : collect_weights(*from.model, from.store)) tensors["ema." + name] = tensor;
  tensors.erase("ema.linear.bias");
  write_safetensors(path, tensors);
  const auto config = [&](const std::string& more) {
    return tiny_config("unused", "images", {"init.weights=" + path, more});
  };
  Subject into = resnet(2);
  const auto initial = [&](const std::string& more) {
    return refusal([&] { static_cast<void>(load_initial_weights(config(more), *into.model, into.store)); });
  };
  EXPECT_EQ(initial("init.mismatch=new_head"), "no error");
  expect_says(initial("optimizer.rates=[linear.*=0]"), "no matching 'linear.bias'");
  EXPECT_EQ(initial("optimizer.rates=[linear.weight=0]"), "no error");
  expect_says(initial("init.mismatch=refuse"), "missing keys 'linear.bias'");
  expect_says(initial("init.prefix=emma"), "begins with 'emma.'");
  expect_says(refusal([&] {
                static_cast<void>(
                    load_trained_weights(config("init.mismatch=new_slots"), path, *into.model, into.store));
              }),
              "missing keys 'linear.bias'");
  export_safetensors(path, *from.model, from.store);  // what became of the training has no prefix
  static_cast<void>(load_trained_weights(config("init.prefix=ema."), path, *into.model, into.store));
  EXPECT_EQ(into.store.parameter_hash(), from.store.parameter_hash());
  std::filesystem::remove(path);
}

TEST(FineTuneWeights, another_model_or_depth_is_refused) {
  const Subject deeper("resnet", {{"depth", "32"}}, images({3, 32, 32}, 10), 1);
  const Subject other("lenet", {}, images({1, 28, 28}, 10), 1);
  const Subject narrow("mlp", {{"hidden", "[5]"}}, images({1, 3, 3}, 4), 1);
  Subject into = resnet(2), wide("mlp", {{"hidden", "[7]"}}, images({1, 3, 3}, 4), 2);
  const auto hash = into.store.parameter_hash();
  const auto tensors_of = [](const Subject& from) { return collect_weights(*from.model, from.store); };
  expect_says(refusal([&] { start(tensors_of(deeper), into); }), "unexpected keys 'layer1.3.bn1.bias'");
  expect_says(refusal([&] { start(tensors_of(other), into, kNewSlots); }),
              "'w' belongs to a different model");
  expect_says(refusal([&] { start(tensors_of(narrow), wide, kNewSlots); }),
              "3 of 4 parameter tensors do not match");
  EXPECT_EQ(into.store.parameter_hash(), hash);
}

Subject gpt2(std::int64_t context, std::uint64_t seed) {
  return {"gpt2", {{"layers", "1"}, {"width", "8"}, {"heads", "2"}}, tokens(context, 11), seed};
}

TEST(FineTuneWeights, positions_that_both_have_are_taken) {
  const char* const name = "transformer.wpe.weight";
  for (const auto& [there, here] : {std::pair(9, 4), std::pair(4, 9)}) {
    const Subject from = gpt2(there, 1), initial = gpt2(here, 2);
    Subject into = gpt2(here, 2);
    const NamedTensors tensors = collect_weights(*from.model, from.store);
    expect_says(start(tensors, into), std::to_string(there) + " rows in the file");
    std::vector<float> wanted = initial.store.read(name);
    const std::vector<float> theirs = from.store.read(name);
    std::copy_n(theirs.begin(), 8 * std::min(there, here), wanted.begin());
    EXPECT_EQ(into.store.read(name), wanted);
    try {
      assign_weights(tensors, "w", *into.model, into.store);
      FAIL() << "evaluated";
    } catch (const Error& error) {
      EXPECT_EQ(error.hint(), "set model.gpt2.context to " + std::to_string(there));
    }
  }
}

TEST(FineTuneWeights, biases_of_a_file_without_any_begin_at_zero) {
  const Subject from = gpt2(4, 1);
  Subject into = gpt2(4, 2);
  NamedTensors tensors = collect_weights(*from.model, from.store), some = tensors;
  std::erase_if(tensors, [](const auto& each) { return each.first.ends_with(".bias"); });
  expect_says(start(tensors, into), "has no biases");
  for (const Slot& slot : into.store.layout().slots()) {
    const std::vector<float> values = into.store.read(slot.name);
    EXPECT_EQ(values,
              slot.name.ends_with(".bias") ? std::vector<float>(values.size()) : from.store.read(slot.name))
        << slot.name;
  }
  expect_says(refusal([&] { assign_weights(tensors, "w", *into.model, into.store); }), "missing keys");
  some.erase("transformer.h.0.attn.c_proj.bias");  // negative control: this one was lost
  expect_says(refusal([&] { start(some, into); }),
              "'transformer.h.0.attn.c_proj.bias' (missing from the file)");
}

TEST(FineTuneWeights, padding_of_a_vocabulary_is_left_out) {
  const models::Given small{{"layers", "1"}, {"width", "8"}, {"heads", "2"}};
  const Subject from("gpt2", small, tokens(4, 64), 1);
  Subject into("gpt2", small, tokens(4, 50), 2);
  NamedTensors tensors = collect_weights(*from.model, from.store);
  tensors["lm_head.weight"] = tensors.at("transformer.wte.weight");
  expect_says(start(tensors, into), "64 rows in the file, 50 in the model");
  std::vector<float> wanted = from.store.read("transformer.wte.weight");
  wanted.resize(std::size_t{50} * 8);
  EXPECT_EQ(into.store.read("transformer.wte.weight"), wanted);
}

}  // namespace
}  // namespace lockstep::trainer::fine_tune_weights_test
