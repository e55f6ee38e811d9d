// Usage flags with every optimizer on the CPU.
#include "tests/trainer/optim/unused_parameters.h"

namespace lockstep::trainer::unused_parameters_test {
namespace {

TEST(UnusedParameters, are_skipped_by_every_optimizer) {
  for (const auto& row : optimizers().rows())
    expect_unused_steps_are_skipped(std::string(row.name), {{"weight_decay", "0.3"}}, Device{});
}

TEST(UnusedParameters, do_not_count_as_new_on_resume) {
  OptimizerRig rig({{"a", Shape{3}}}, "adamw");
  rig.optimizer().track_usage();
  rig.set_usage({0});
  rig.step({.rate = 0.1f}, 0);
  StateMap state;
  StateWriter writer(state);
  rig.optimizer().save(writer);
  OptimizerRig resumed({{"a", Shape{3}}, {"new", Shape{3}}}, "adamw");
  EXPECT_EQ(resumed.optimizer().restore_step_counts(StateReader(state), 1), 1);
}

}  // namespace
}  // namespace lockstep::trainer::unused_parameters_test
