// Every optimizer on the GPU beside itself on the host: the same equations, the same numbers.
#include <algorithm>
#include <cmath>
#include <cstring>
#include <limits>
#include <map>

#include "core/device/backends.h"
#include "core/vector/vector.h"
#include "tests/support/gpu.h"
#include "tests/trainer/optim/cut_tensors.h"
#include "tests/trainer/optim/optimizer_rig.h"
#include "tests/trainer/optim/unused_parameters.h"

namespace lockstep::trainer::optimizer_test {
namespace {

struct Case {
  std::string optimizer;
  Pairs settings;
};

/// Slots around the sizes of packs, alignments and tiles (8192 elements).
std::vector<SlotSpec> slots() {
  return {{"a.weight", Shape{3, 5}}, {"a.bias", Shape{3}, {}, false}, {"b.weight", Shape{129, 257}},
          {"c.weight", Shape{8192}}, {"d.weight", Shape{1}},          {"e.bias", Shape{8193}, {}, false}};
}

/// Largest difference of a slot's values relative to its largest value.
double difference(const OptimizerRig& host, const OptimizerRig& gpu) {
  double worst = 0;
  for (const Slot& slot : host.layout().slots()) {
    const std::vector<float> a = host.value(slot.name), b = gpu.value(slot.name);
    float largest = 0, apart = 0;
    for (std::size_t i = 0; i < a.size(); ++i) {
      largest = std::max(largest, std::abs(a[i]));
      apart = std::isfinite(b[i]) ? std::max(apart, std::abs(a[i] - b[i]))
                                  : std::numeric_limits<float>::infinity();
    }
    worst = std::max(worst, static_cast<double>(apart) / static_cast<double>(largest));
  }
  return worst;
}

StepScalars scalars_of(int t) {
  return {.step = t,
          .rate = 0.1f / static_cast<float>(t + 1),
          .gradient_scale = 0.25f,
          .clip_factor = t == 1 ? 0.5f : 1.0f};
}

class GpuOptimizer : public ::testing::TestWithParam<Case> {};

TEST_P(GpuOptimizer, five_steps_agree_with_the_host) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  OptimizerRig host(slots(), GetParam().optimizer, GetParam().settings);
  OptimizerRig gpu(slots(), GetParam().optimizer, GetParam().settings, kGpu);
  for (int t = 0; t < 5; ++t) {
    host.step(scalars_of(t), t);
    gpu.step(scalars_of(t), t);
    ASSERT_LT(difference(host, gpu), 1e-6) << "after step " << t;
  }
}

TEST_P(GpuOptimizer, preview_equals_the_step_that_follows_it) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  OptimizerRig host(slots(), GetParam().optimizer, GetParam().settings);
  OptimizerRig gpu(slots(), GetParam().optimizer, GetParam().settings, kGpu);
  for (OptimizerRig* rig : {&host, &gpu}) rig->step(scalars_of(0), 0);
  std::map<std::string, std::vector<float>> before;
  for (const Slot& slot : gpu.layout().slots()) before[slot.name] = gpu.value(slot.name);
  host.step(scalars_of(1), 1);
  for (const bool previews : {true, false}) {
    for (const auto& [name, values] : before) gpu.set_value(name, values);
    gpu.previews = previews;
    gpu.step(scalars_of(1), 1);
    EXPECT_LT(difference(host, gpu), 1e-6) << previews;
  }
}

TEST_P(GpuOptimizer, working_copy_is_the_rounded_values) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  for (const Dtype dtype : {Dtype::bf16, Dtype::f16}) {
    OptimizerRig gpu(slots(), GetParam().optimizer, GetParam().settings, kGpu);
    const FlatArray working = make_array(kGpu, dtype, gpu.store().values().count);
    const FlatArray expected = make_array(kGpu, dtype, gpu.store().values().count);
    gpu.step(scalars_of(0), 1, working.span);
    const auto stream = make_stream(kGpu);
    vector::cast(gpu.store().values(), expected.span, *stream);
    stream->synchronize();
    std::vector<std::uint16_t> got(static_cast<std::size_t>(working.span.count)), want(got.size());
    copy_to_host(working.span, got.data());
    copy_to_host(expected.span, want.data());
    EXPECT_EQ(got, want) << name_of(dtype);
  }
}

TEST_P(GpuOptimizer, factors_of_slots_are_those_of_the_host) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  const RateFactors factors{1, 10, 0.5f, 0, 1, 0};
  OptimizerRig host(slots(), GetParam().optimizer, GetParam().settings, {}, factors);
  OptimizerRig gpu(slots(), GetParam().optimizer, GetParam().settings, kGpu, factors);
  OptimizerRig plain(slots(), GetParam().optimizer, GetParam().settings, kGpu);
  const auto frozen = gpu.value("c.weight"), bias = gpu.value("e.bias");
  for (int t = 0; t < 5; ++t) {
    for (OptimizerRig* rig : {&host, &gpu, &plain}) rig->step(scalars_of(t), t);
    ASSERT_LT(difference(host, gpu), 1e-6) << "after step " << t;
  }
  EXPECT_EQ(gpu.value("c.weight"), frozen);
  EXPECT_EQ(gpu.value("e.bias"), bias);
  EXPECT_EQ(gpu.value("d.weight"), plain.value("d.weight"));
  EXPECT_NE(gpu.value("b.weight"), plain.value("b.weight"));
}

TEST_P(GpuOptimizer, slots_that_missed_steps_move_as_on_the_host) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  StateMap before;
  StateWriter(before).scope("missed").integer("b.weight", 7);
  StateWriter(before).scope("missed").integer("e.bias", 9);
  OptimizerRig host(slots(), GetParam().optimizer, GetParam().settings, {}, {}, before, 9);
  OptimizerRig gpu(slots(), GetParam().optimizer, GetParam().settings, kGpu, {}, before, 9);
  for (int t = 9; t < 14; ++t) {
    host.step(scalars_of(t), t);
    gpu.step(scalars_of(t), t);
    ASSERT_LT(difference(host, gpu), 1e-6) << "after step " << t;
  }
}

TEST_P(GpuOptimizer, unused_parameters_are_skipped) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  expect_unused_steps_are_skipped(GetParam().optimizer, GetParam().settings, kGpu);
}

TEST_P(GpuOptimizer, cut_tensors_are_updated_like_whole_ones) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  expect_cut_tensors_match_whole(GetParam().optimizer, GetParam().settings, kGpu);
}

TEST_P(GpuOptimizer, skipped_step_changes_nothing) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  OptimizerRig gpu(slots(), GetParam().optimizer, GetParam().settings, kGpu);
  OptimizerRig straight(slots(), GetParam().optimizer, GetParam().settings, kGpu);
  StepScalars skipped = scalars_of(0);
  skipped.skip = kSkipNonfinite;
  gpu.step(skipped, 9);
  EXPECT_EQ(gpu.store().parameter_hash(), straight.store().parameter_hash());
  gpu.step(scalars_of(0), 1);
  straight.step(scalars_of(0), 1);
  EXPECT_EQ(gpu.store().parameter_hash(), straight.store().parameter_hash());
}

TEST_P(GpuOptimizer, bits_repeat_and_state_moves_between_devices) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  OptimizerRig one(slots(), GetParam().optimizer, GetParam().settings, kGpu);
  OptimizerRig two(slots(), GetParam().optimizer, GetParam().settings, kGpu);
  OptimizerRig host(slots(), GetParam().optimizer, GetParam().settings);
  for (int t = 0; t < 3; ++t) {
    one.step(scalars_of(t), t);
    two.step(scalars_of(t), t);
  }
  EXPECT_EQ(one.store().parameter_hash(), two.store().parameter_hash());
  StateMap state;
  StateWriter writer(state);
  one.optimizer().save(writer);
  host.optimizer().load(StateReader(state));
  for (const Slot& slot : one.layout().slots()) host.set_value(slot.name, one.value(slot.name));
  one.step(scalars_of(3), 3);
  host.step(scalars_of(3), 3);
  EXPECT_LT(difference(host, one), 1e-6);
}

std::vector<Case> cases() {
  return {{"sgd", {}},
          {"sgd", {{"nesterov", "true"}, {"weight_decay", "0.3"}}},
          {"sgd", {{"weight_decay", "0.3"}, {"decoupled", "true"}}},
          {"adamw", {{"weight_decay", "0.5"}}},
          {"adamw", {{"decoupled", "false"}, {"weight_decay", "0.5"}}},
          {"lars", {{"weight_decay", "0.2"}, {"trust", "0.1"}}},
          {"lamb", {{"weight_decay", "0.1"}}},
          {"muon", {{"weight_decay", "0.1"}}},
          {"muon", {{"others", "sgd"}}},
          {"onebit_adam", {}}};
}
INSTANTIATE_TEST_SUITE_P(table, GpuOptimizer, ::testing::ValuesIn(cases()),
                         [](const auto& each) { return each.param.optimizer + std::to_string(each.index); });

TEST(GpuOptimizerMomentum, that_comes_with_gradients_is_taken_as_on_the_host) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  for (const std::string name : {"sgd", "adamw", "onebit_adam"}) {
    const Pairs settings{{"weight_decay", "0.3"}};
    OptimizerRig host(slots(), name, settings), gpu(slots(), name, settings, kGpu);
    OptimizerRig own(slots(), name, settings);
    host.optimizer().take_momentum(name == "sgd" ? 0 : 2, name == "adamw");
    gpu.optimizer().take_momentum(name == "sgd" ? 0 : 2, name == "adamw");
    const int steps = name == "adamw" ? 24 : 5;  // the first 16 that could be held are exact ones
    for (int t = 0; t < steps; ++t) {
      for (OptimizerRig* rig : {&host, &gpu, &own}) rig->step(scalars_of(t), t);
      ASSERT_LT(difference(host, gpu), 1e-5) << name << " after step " << t;
    }
    EXPECT_GT(difference(host, own), 1e-3) << name << ": its own momentum must end elsewhere";
  }
}

/// Small singular values are lifted 3.4 times in each iteration, and rounding with them.
class GpuMuon : public ::testing::TestWithParam<std::string> {};
INSTANTIATE_TEST_SUITE_P(iterations, GpuMuon, ::testing::Values("4", "5"));

TEST_P(GpuMuon, matrices_agree_with_the_host) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  const std::vector<SlotSpec> matrices{{"a.weight", Shape{96, 40}, {}, true, 1},
                                       {"b.weight", Shape{40, 96}, {}, true, 1},
                                       {"c.weight", Shape{std::int64_t{3} * 33, 17}, {}, true, 3},
                                       {"d.weight", Shape{128, 512}, {}, true, 1, 0.5f},
                                       {"e.weight", Shape{128, 512}, {}, true, 1},
                                       {"f.weight", Shape{50, 7}},
                                       {"g.weight", Shape{24, 24}, {}, true, 1},
                                       {"h.weight", Shape{9, 200}, {}, true, 1}};
  const Pairs settings{{"weight_decay", "0.3"}, {"iterations", GetParam()}};
  const RateFactors factors{1, 2, 1, 1, 0, 1, 1, 1};
  OptimizerRig host(matrices, "muon", settings, {}, factors), gpu(matrices, "muon", settings, kGpu, factors);
  OptimizerRig rounded(matrices, "muon", settings, kGpu, factors);
  const FlatArray working = make_array(kGpu, Dtype::bf16, gpu.store().values().count);
  for (int t = 0; t < 4; ++t) {
    host.step(scalars_of(t), t);
    gpu.step(scalars_of(t), t);
    rounded.step(scalars_of(t), t, working.span);
    EXPECT_LT(difference(host, gpu), 1e-3) << "after step " << t;
    EXPECT_LT(difference(host, rounded), 3e-2) << "after step " << t;
  }
}

TEST(GpuOptimizerCases, name_every_optimizer_of_the_table) {
  for (const auto& row : optimizers().rows()) {
    const auto all = cases();
    EXPECT_TRUE(std::ranges::any_of(all, [&](const Case& each) { return each.optimizer == row.name; }))
        << row.name;
  }
}

}  // namespace
}  // namespace lockstep::trainer::optimizer_test
