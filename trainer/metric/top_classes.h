// The most probable classes of a prediction.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

namespace lockstep::trainer {

/// The top `most` classes of one prediction, in order of decreasing probability.
[[nodiscard]] std::vector<std::size_t> top_classes(std::span<const float> probabilities, std::size_t most);

/// The argmax class at each of `points` positions; `probabilities` is [classes, points].
[[nodiscard]] std::vector<std::int32_t> best_classes(std::span<const float> probabilities,
                                                     std::size_t points);

}  // namespace lockstep::trainer
