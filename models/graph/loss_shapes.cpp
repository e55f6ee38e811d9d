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
  if (prediction.rank() < 2 || prediction.rank() > 5)
    throw Error(
        Fault::config,
        fmt::format("node '{}': cross-entropy expects logits of shape [N, K], [N, T, K], [N, K, H, W] or "
                    "[N, K, D, H, W], got {}",
                    node, prediction.text()));
  auto extents = prediction.extents();
  extents.erase(extents.begin() + (prediction.rank() == 3 ? 2 : 1));  // the axis K
  return Shape(std::move(extents));
}

bool is_loss(const OpSpec& spec) noexcept {
  return std::holds_alternative<SoftmaxCrossEntropy>(spec) ||
         std::holds_alternative<MeanSquaredError>(spec) || std::holds_alternative<SmoothL1>(spec) ||
         std::holds_alternative<BinaryCrossEntropy>(spec) || std::holds_alternative<BoxLoss>(spec);
}

}  // namespace lockstep::models
