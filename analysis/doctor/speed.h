// Detects stragglers by timing a repeated GEMM on every rank.
#pragma once

#include <vector>

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

struct Speed {
  double flops_per_s = 0;
  double share = 1;  ///< fraction of its core that the rank got; the rest went to other processes
};
/// `crowded`: there are more ranks than cores, which are not expected to be equally fast.
[[nodiscard]] Finding assess_speed(const std::vector<Answer<Speed>>& speeds, const Places& places,
                                   bool crowded);

[[nodiscard]] Finding check_speed(Job& job);

}  // namespace lockstep::doctor
