// Describes an optimizer's momentum, so that a compressor can apply it instead of the optimizer, before
// selecting what to send.
#pragma once

#include <cstdint>
#include <optional>

namespace lockstep::comm {

/// The momentum of an optimizer, or what a compressed exchange returns instead of a gradient.
/// none: the exchange returns a gradient; for an optimizer: it must apply its momentum itself.
/// heavy_ball: u = m u + g from the first step; with Nesterov momentum the result is g + m u.
/// average: u = m u + (1 - m) g, starting after the uncompressed warm-up.
/// refreshed: like average, but uncompressed steps recur (see refreshes()), and the optimizer updates its
/// second moment only in those steps.
/// frozen: optimizers only: like average, but a compressor must apply it while the second moment is frozen.
enum class MomentumKind { none, heavy_ball, average, refreshed, frozen };

/// Selects the compressors' default number of uncompressed warm-up steps.
inline constexpr std::int64_t kExactStart = -1;

struct Momentum {
  MomentumKind kind = MomentumKind::none;
  float share = 0;             ///< the momentum factor m
  bool nesterov = false;       ///< with heavy_ball
  bool second_moment = false;  ///< the optimizer divides by the root of the second moment
  /// The optimizer's override of CompressionOptions::exact_steps.
  std::optional<std::int64_t> exact_steps = {};
};

/// Whether the step `since` steps after the warm-up is uncompressed. The interval between such steps starts
/// at 1 and doubles after every 16 of them, as in 0/1 Adam (Lu et al., ICLR 2023), because the second moment
/// changes more and more slowly.
[[nodiscard]] constexpr bool refreshes(std::int64_t since) {
  constexpr std::int64_t kOfEachDistance = 16;
  std::int64_t distance = 1;
  for (; since >= kOfEachDistance * distance; distance *= 2) since -= kOfEachDistance * distance;
  return since % distance == 0;
}

}  // namespace lockstep::comm
