// rate_shape: plateau lowers the learning rate when evaluations stop improving, by the rules of PyTorch's
// ReduceLROnPlateau. Unlike the other shapes it has state, which checkpoints keep in Progress.
#pragma once

#include <cstdint>
#include <limits>
#include <span>

#include "core/config/options.h"

namespace lockstep::trainer {

struct PlateauState {
  double scale = 1;                                        ///< multiplies the learning rate
  double best = std::numeric_limits<double>::quiet_NaN();  ///< NaN: none yet
  std::int64_t bad = 0;       ///< evaluations since an improvement or a reduction
  std::int64_t cooldown = 0;  ///< evaluations that are still to be ignored
};

/// The keys of rate_shape.plateau.
[[nodiscard]] std::span<const Setting> plateau_settings() noexcept;

/// The state after an evaluation with the result `value`. `peak` is the learning rate at a scale of 1.
[[nodiscard]] PlateauState plateau_after(PlateauState state, double value, bool larger_is_better,
                                         const Options& settings, double peak);

}  // namespace lockstep::trainer
