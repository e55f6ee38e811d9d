// Checks, on any device, that an unused step does not exist for a parameter, as with grad=None in
// torch.optim.
#pragma once

#include "tests/trainer/optim/optimizer_rig.h"

namespace lockstep::trainer {

/// Compares each parameter with an optimizer without flags that runs only the steps that used it.
inline void expect_unused_steps_are_skipped(const std::string& name, const Pairs& settings, Device device) {
  const std::vector<SlotSpec> slots{{"a.weight", Shape{8, 12}, {}, true, 2},
                                    {"a.bias", Shape{8193}, {}, false},
                                    {"b.weight", Shape{3, 5}},
                                    {"c.weight", Shape{4, 12}, {}, true, 1}};
  const std::vector<std::vector<float>> usage{
      {0, 1, 0, 2}, {3, 0, 0, 1}, {1, 1, 1, 0}, {0, 0, 1, 1}, {1, 2, 1, 0}};
  constexpr std::size_t kOverflow = 2;
  OptimizerRig flagged(slots, name, settings, device);
  flagged.optimizer().track_usage();
  for (std::size_t t = 0; t < usage.size(); ++t) {
    StepScalars scalars{.step = static_cast<std::int64_t>(t), .rate = 0.1f};
    if (t == kOverflow) scalars.skip = kSkipOverflow;
    flagged.set_usage(usage[t]);
    flagged.step(scalars, static_cast<int>(t));
  }
  StateMap state;
  StateWriter writer(state);
  flagged.optimizer().save(writer);
  for (std::size_t slot = 0; slot < slots.size(); ++slot) {
    SCOPED_TRACE(name + " " + slots[slot].name);
    OptimizerRig plain(slots, name, settings, device);
    const std::vector<float> got = flagged.value(slots[slot].name);
    EXPECT_NE(got, plain.value(slots[slot].name));
    std::int64_t updates = 0;
    for (std::size_t t = 0; t < usage.size(); ++t)
      if (usage[t][slot] != 0 && t != kOverflow)
        plain.step({.step = updates++, .rate = 0.1f}, static_cast<int>(t));
    EXPECT_EQ(StateReader(state).scope("updates").integer(slots[slot].name), updates);
    const std::vector<float> expected = plain.value(slots[slot].name);
    // A GPU computes per-parameter bias corrections in f32.
    for (std::size_t i = 0; i < got.size(); ++i)
      ASSERT_NEAR(got[i], expected[i], device == Device{} ? 0 : 2e-6);
  }
}

}  // namespace lockstep::trainer
