// Which operations are losses, and the targets that they compare predictions with.
#include <spdlog/fmt/fmt.h>

#include <variant>

#include "core/error.h"
#include "models/graph/shape_inference.h"
#include "models/ops/box_cells.h"

namespace lockstep::models {

Shape target_shape(const OpSpec& loss, const Shape& prediction, const std::string& node) {
  if (const auto* op = std::get_if<BoxLoss>(&loss)) return {prediction[0], op->rows, boxes::kRowValues};
  if (!std::holds_alternative<SoftmaxCrossEntropy>(loss)) return prediction;
  const auto& extents = prediction.extents();
  switch (prediction.rank()) {
    case 2:
      return {extents[0]};
    case 3:
      return {extents[0], extents[1]};
    case 4:
      return {extents[0], extents[2], extents[3]};
    case 5:
      return {extents[0], extents[2], extents[3], extents[4]};
    default:
      throw Error(
          Fault::config,
          fmt::format("node '{}': cross-entropy expects logits of shape [N, K], [N, T, K], [N, K, H, W] or "
                      "[N, K, D, H, W], got {}",
                      node, prediction.text()));
  }
}

bool is_loss(const OpSpec& spec) noexcept {
  return std::holds_alternative<SoftmaxCrossEntropy>(spec) ||
         std::holds_alternative<MeanSquaredError>(spec) || std::holds_alternative<SmoothL1>(spec) ||
         std::holds_alternative<BinaryCrossEntropy>(spec) || std::holds_alternative<BoxLoss>(spec);
}

}  // namespace lockstep::models
