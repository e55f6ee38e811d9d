// What the data and the metrics need to know of the loss that a config names.
#pragma once

#include <variant>
#include <vector>

#include "models/zoo/model.h"

namespace lockstep::trainer {

/// Whether targets are independent labels from 0 to 1, and outputs their logits.
[[nodiscard]] inline bool is_multi_label(const Config& config) {
  return models::losses().row(config.part_name("loss")).traits.multi_label;
}

/// Empty if all classes have equal weight. Throws Fault::config for invalid weights.
[[nodiscard]] inline std::vector<float> class_weights(const Config& config) {
  const models::OpSpec loss = models::losses().create(config.part_name("loss"), config.part("loss"))->spec();
  const auto* classes = std::get_if<models::SoftmaxCrossEntropy>(&loss);
  return classes != nullptr ? classes->class_weights : std::vector<float>();
}

}  // namespace lockstep::trainer
