// The plan for f32 convolutions on our own kernels, and when to prefer it to oneDNN. The choice does not
// depend on the batch size or on the direction, so evaluation and tied layers use the same weight order.
#include <optional>

#include "core/cpu_dispatch.h"
#include "models/ops/cpu/convolution/convolution_plan.h"
#include "models/ops/cpu/convolution/filter_transforms.h"
#include "models/ops/cpu/convolution/tiled_pass.h"
#include "models/ops/cpu/kernel_base.h"
#include "models/ops/cpu/rowwise.h"

namespace lockstep::models::cpu {
namespace {

class TiledConvolution final : public ConvolutionPlan {
 public:
  TiledConvolution(const ConvolutionGeometry& g, const Wants& wants, TileAlgorithm algorithm)
      : wants_(wants),
        forward_(make_tiling(g, algorithm, Direction::forward), wants.threads),
        backward_(make_tiling(g, algorithm, Direction::input_gradient), wants.threads),
        gradient_(make_tiling(g, algorithm, Direction::forward), wants.threads),
        order_(panel_weight_order(g.destination[1], g.source[1], product_of(g.kernel))),
        destination_rows_(rows_of(g.destination)) {}

  [[nodiscard]] StorageOrderPtr weight_order() const override { return order_; }
  [[nodiscard]] std::size_t scratch_bytes() const override {
    return std::max({float_bytes(forward_.scratch_floats()), float_bytes(backward_.scratch_floats()),
                     float_bytes(gradient_.scratch_floats()), column_sums_bytes(destination_rows_)});
  }
  [[nodiscard]] bool fuses_epilogues() const override { return true; }

  void convolve(const void* source, const Weights& weights, void* destination, void* scratch) override {
    run(forward_, !wants_.transposed, source, weights, destination, scratch);
  }
  void convolve_back(const void* destination, const Weights& weights, void* source, void* scratch) override {
    run(backward_, wants_.transposed, destination, weights, source, scratch);
  }
  void weight_gradient(const void* source, const void* destination, const WeightGradients& gradients,
                       void* scratch) override {
    const auto* gradient = static_cast<const float*>(destination);
    gradient_.run(static_cast<const float*>(source), gradient, gradients.weight, gradients.add,
                  static_cast<float*>(scratch));
    if (wants_.bias && !wants_.transposed)
      column_sums(gradient, destination_rows_, gradients.bias, gradients.add, static_cast<float*>(scratch),
                  wants_.threads);
  }

 private:
  void run(const TiledPass& pass, bool layer_forward, const void* from, const Weights& weights, void* to,
           void* scratch) const {
    pass.run(static_cast<const float*>(from), static_cast<const float*>(weights.weight),
             {.image = static_cast<float*>(to),
              .bias = static_cast<const float*>(weights.bias),
              .slope = layer_forward && wants_.relu ? wants_.slope : 1,
              .add = weights.add},
             static_cast<float*>(scratch));
  }

  Wants wants_;
  TiledPass forward_, backward_;
  TiledWeightGradient gradient_;
  StorageOrderPtr order_;
  Rows destination_rows_;
};

/// Nothing if oneDNN is expected to be faster.
std::optional<TileAlgorithm> fastest_algorithm(const ConvolutionGeometry& g, bool winograd) {
  const auto cost = [&](TileAlgorithm algorithm) {
    return estimated_cost(make_tiling(g, algorithm, Direction::forward));
  };
  const double direct = cost(TileAlgorithm::direct);
  // With fewer channels, copying the pixels costs more than oneDNN loses in its weight gradient.
  const bool wide = std::min(g.source[1], g.destination[1]) >= kPanel;
  if (winograd && cost(TileAlgorithm::winograd) < (wide ? 0.9 : 0.75) * direct)
    return TileAlgorithm::winograd;
  return wide ? std::optional(TileAlgorithm::direct) : std::nullopt;
}

}  // namespace

std::unique_ptr<ConvolutionPlan> plan_tiled(const ConvolutionGeometry& g, const ConvolutionPlan::Wants& wants,
                                            bool winograd) {
  constexpr std::int64_t kMultiple = 8;      // floats of the narrowest vector
  constexpr std::int64_t kMostPhases = 256;  // each needs a copy of the pixels of a block of tiles
  const bool applies = wants.compute == Dtype::f32 && g.groups == 1 && g.source[1] % kMultiple == 0 &&
                       g.destination[1] % kMultiple == 0 && g.source.count() > 0 &&
                       std::max(product_of(g.kernel), product_of(g.stride)) <= kMostPhases;
  if (!applies || !has_wide_vectors()) return nullptr;
  const std::optional<TileAlgorithm> algorithm = fastest_algorithm(g, winograd);
  return algorithm ? std::make_unique<TiledConvolution>(g, wants, *algorithm) : nullptr;
}

}  // namespace lockstep::models::cpu
