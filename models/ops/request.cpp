#include "models/ops/request.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "core/error.h"
#include "models/ops/epilogue.h"
#include "models/ops/spatial.h"

namespace lockstep::models {

const Shape& Site::output() const {
  return request.graph->values()[static_cast<std::size_t>(last().output)].shape;
}

bool Site::shares(std::size_t i) const {
  return std::ranges::any_of(request.graph->nodes(), [&](const Node& other) {
    return &other != request.node && std::ranges::count(other.parameters, request.node->parameters[i]) > 0;
  });
}

bool joins_product(const Node* node) {
  const Epilogue epilogue = epilogue_of(node->spec);
  return epilogue.activation != Activation::none && epilogue.parameter >= 0;
}

bool joins_batch_norm(std::span<const Node* const> fused) {
  if (fused.size() == 1) return is<Relu>(fused[0]) || is<Add>(fused[0]);
  return fused.size() == 2 && is<Add>(fused[0]) && is<Relu>(fused[1]);
}

void check_last_axis(const KernelRequest& request, std::string_view backend) {
  const bool last_axis = is<Linear>(request.node) || is<TiedLinear>(request.node) ||
                         is<LayerNorm>(request.node) || is<RmsNorm>(request.node);
  if (!last_axis || !is_spatial(request.inputs.front().shape)) return;
  throw Error(Fault::config,
              fmt::format("node '{}' ({}): the {} backend does not support this operation on the last "
                          "dimension of an image {}",
                          request.node->name, op_name(request.node->spec), backend,
                          request.inputs.front().shape.text()),
              "flatten the image first");
}

}  // namespace lockstep::models
