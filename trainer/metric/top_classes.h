// The most probable classes of a prediction.
#pragma once

#include <cmath>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "core/shape.h"

namespace lockstep::trainer {

/// The top `most` classes of one prediction, in order of decreasing probability.
[[nodiscard]] std::vector<std::size_t> top_classes(std::span<const float> probabilities, std::size_t most);

/// The argmax class at each of `points` positions; `probabilities` is [classes, points].
[[nodiscard]] std::vector<std::int32_t> best_classes(std::span<const float> probabilities,
                                                     std::size_t points);

/// Whether the output of a multi-label head has an axis of labels after the samples. [N] and [N, H, W] have
/// one label and no such axis.
[[nodiscard]] inline bool has_label_axis(const Shape& output) {
  return output.rank() == 2 || output.rank() > 3;
}
/// Turns the logits of independent labels into probabilities.
inline void sigmoid(std::span<float> scores) {
  for (float& score : scores) score = 1 / (1 + std::exp(-score));
}
/// Whether such a probability predicts that the label applies.
[[nodiscard]] inline bool label_applies(float probability) { return probability > 0.5F; }

}  // namespace lockstep::trainer
