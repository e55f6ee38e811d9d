// Checks on any device that an optimizer shard whose ranges end inside tensors updates them like whole ones.
#pragma once

#include "tests/trainer/optim/optimizer_rig.h"

namespace lockstep::trainer {

inline void expect_cut_tensors_match_whole(const std::string& name, const Pairs& settings, Device device) {
  const std::vector<SlotSpec> slots{{"a", Shape{10, 31}}, {"b", Shape{3}, {}, false}, {"c", Shape{130}}};
  OptimizerRig whole(slots, name, settings, device), cut(slots, name, settings, device);
  const UpdateScope scope = optimizers().row(name).traits.scope;
  if (scope == UpdateScope::tensor) return;
  const SlotLayout& layout = cut.layout();
  cut.optimizer().allocate_shard(
      std::vector{state_range(layout, 0, 64), state_range(layout, 64, 384), state_range(layout, 448, 128)},
      scope);
  cut.measures_norms = scope == UpdateScope::norms;
  const std::vector<float> initial = cut.value("a");
  for (OptimizerRig* rig : {&whole, &cut}) {
    rig->optimizer().track_usage();
    for (int step = 0; step < 3; ++step) {
      rig->set_usage({step == 1 ? 0.0F : 1.0F, 1, 1});
      rig->step({.step = step, .rate = 0.1F, .gradient_scale = 1, .clip_factor = 1}, step);
    }
    std::vector<float> counts(3);
    copy_to_host(rig->optimizer().update_counts(), counts.data());
    EXPECT_EQ(counts, (std::vector<float>{2, 3, 3}));
  }
  EXPECT_NE(cut.value("a"), initial);
  EXPECT_EQ(cut.store().parameter_hash(), whole.store().parameter_hash());
}

}  // namespace lockstep::trainer
