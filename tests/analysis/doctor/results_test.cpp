// The checks for wrong results: a training step and an all-reduce.
#include <gtest/gtest.h>

#include <cmath>

#include "analysis/doctor/allreduce.h"
#include "analysis/doctor/step.h"
#include "core/device/memory.h"
#include "tests/analysis/doctor/places.h"
#include "tests/support/refusal.h"
#include "tests/support/thread_world.h"

namespace lockstep::doctor::results_test {
namespace {

TEST(DoctorStep, matches_the_reference_unless_a_weight_is_wrong) {
  const std::vector<float> reference = trial_update("reference", {}, true);
  std::vector<float> update = trial_update(LOCKSTEP_TEST_DEVICE, {}, true);
  EXPECT_LT(update_error(update, reference), kStepErrorF32 / 10);
  *std::ranges::max_element(update) = 0;
  EXPECT_GT(update_error(update, reference), kStepErrorF32);
}

TEST(DoctorStep, blames_a_node_only_if_another_one_passes) {
  const Places two = places_of({"n1", "n2"});
  EXPECT_EQ(assess_step(answers_of<double>({0, 1e-6}), two, 1e-3).state, State::ok);
  EXPECT_EQ(assess_step({{}, {.late = true, .error = "timed out"}}, two, 1e-3).state, State::note);
  for (const double wrong : {0.1, std::nan("")}) {
    EXPECT_EQ(assess_step(answers_of<double>({0, wrong}), two, 1e-3).avoid, std::vector<std::string>{"n2"});
    const Finding all = assess_step(answers_of<double>({wrong, wrong}), two, 1e-3);
    EXPECT_EQ(all.state, State::bad);
    EXPECT_TRUE(all.avoid.empty());
  }
}

TEST(DoctorAllreduce, is_exact_unless_a_rank_sends_wrong_data) {
  comm::run_ranks_as_threads(3, [](comm::World& world) {
    const auto ranks = comm::make_collectives(world.transport(60),
                                              comm::schedules().create("recursive_doubling", Options()));
    verify_allreduce(*ranks, {});
    if (world.rank() != 1)
      return expect_error(Fault::communication, {"is 0 instead of 1"}, [&] { verify_allreduce(*ranks, {}); });
    const FlatArray zeros = make_array({}, Dtype::f32, 1 << 20);
    ranks->sum(zeros.span, *make_stream({}));
  });
}

}  // namespace
}  // namespace lockstep::doctor::results_test
