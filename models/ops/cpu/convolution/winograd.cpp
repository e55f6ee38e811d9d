// Convolutions by Winograd's method, on the library threads. Every sum has an order that the shape alone
// fixes, so bits do not depend on how many threads there are.
#include <algorithm>

#include "core/cpu_dispatch.h"
#include "models/ops/cpu/convolution/convolution_plan.h"
#include "models/ops/cpu/convolution/weight_order.h"
#include "models/ops/cpu/convolution/winograd_loops.h"
#include "models/ops/cpu/kernel_base.h"
#include "models/ops/cpu/parallel.h"
#include "models/ops/cpu/rowwise.h"

namespace lockstep::models::cpu {
namespace {

/// Tiles at a time: what they hold at their points should stay in a core's second cache.
std::int64_t block_of(const WinogradTiles& g) { return g.in + g.out <= 128 ? 12 : 24; }

WinogradTiles tiles_of(const Shape& from, const Shape& to, std::int64_t top, std::int64_t left) {
  return {.images = from[0],
          .in = from[1],
          .out = to[1],
          .height = from[2],
          .width = from[3],
          .out_height = to[2],
          .out_width = to[3],
          .top = top,
          .left = left};
}

class WinogradConvolution final : public ConvolutionPlan {
 public:
  WinogradConvolution(const ConvolutionGeometry& g, const Wants& wants)
      : forward_(tiles_of(g.source, g.destination, g.padding[0], g.padding[1])),
        back_(tiles_of(g.destination, g.source, 2 - g.padding[0], 2 - g.padding[1])),
        out_rows_{g.destination[0] * g.destination[2] * g.destination[3], g.destination[1]},
        bias_(wants.bias),
        slope_(wants.relu ? wants.slope : 1),
        threads_(wants.threads) {}

  [[nodiscard]] StorageOrderPtr weight_order() const override {
    return order_of(
        {{forward_.out, forward_.in, 3, 3}, dnnl::memory::data_type::f32, dnnl::memory::format_tag::hwio});
  }
  [[nodiscard]] std::size_t scratch_bytes() const override {
    const std::int64_t pass =
        std::max(block_floats(forward_, block_of(forward_)), block_floats(back_, block_of(back_)));
    const std::int64_t products = std::max(threads_ * pass, block_floats(forward_, gradient_block()));
    return float_bytes(points()) + std::max(float_bytes(products), bias_ ? column_sums_bytes(out_rows_) : 0);
  }

  void convolve(const void* source, const Weights& weights, void* destination, void* scratch) override {
    run(forward_, Taps::forward, source, weights.weight,
        {bias_ ? static_cast<const float*>(weights.bias) : nullptr, slope_}, destination, scratch);
  }
  void convolve_back(const void* destination, const Weights& weights, void* source, void* scratch) override {
    run(back_, Taps::back, destination, weights.weight, {}, source, scratch);
  }

  void weight_gradient(const void* source, const void* destination, const WeightGradients& gradients,
                       void* scratch) override {
    auto* sums = static_cast<float*>(scratch);
    const std::int64_t step = gradient_block(), matrix = forward_.in * forward_.out;
    const TransformedTiles block = block_in(sums + points(), step);
    std::fill_n(sums, points(), 0.0F);
    for (std::int64_t first = 0; first < forward_.count(); first += step) {
      const std::int64_t count = std::min(step, forward_.count() - first);
      const Cut parts = cut(count, 4);
      parallel_for(threads_, parts.pieces, [&](std::int64_t i) {
        transform_tiles(forward_, {first + parts.first(i), parts.size(i)}, parts.first(i),
                        static_cast<const float*>(source), static_cast<const float*>(destination), block);
      });
      parallel_for(threads_, kWinogradPoints, [&](std::int64_t point) {
        add_point(forward_, block, count, static_cast<int>(point), sums + point * matrix);
      });
    }
    const Cut rows = cut(forward_.in, 8);
    parallel_for(threads_, rows.pieces, [&](std::int64_t i) {
      add_filter_gradient(sums, forward_.in, forward_.out, {rows.first(i), rows.size(i)}, gradients.add,
                          gradients.weight);
    });
    if (bias_)
      column_sums(static_cast<const float*>(destination), out_rows_, gradients.bias, gradients.add,
                  sums + points(), threads_);
  }

 private:
  [[nodiscard]] std::int64_t points() const { return kWinogradPoints * forward_.in * forward_.out; }
  /// Every block reads and writes all sums, which are many where channels are; and threads meet twice a
  /// block.
  [[nodiscard]] std::int64_t gradient_block() const {
    constexpr std::int64_t kManySums = 1 << 14, kLong = 96;
    const std::int64_t wanted = forward_.in * forward_.out >= kManySums ? kLong
                                : threads_ > 1                          ? block_of(forward_) * 8 * threads_
                                                                        : block_of(forward_);
    return std::min(wanted, forward_.count());
  }
  [[nodiscard]] TransformedTiles block_in(float* room, std::int64_t step) const {
    float* gradients = room + kWinogradPoints * step * forward_.in;
    float* zeros = gradients + kWinogradPoints * step * forward_.out;
    std::fill_n(zeros, forward_.in + forward_.out, 0.0F);
    return {room, gradients, step, zeros};
  }

  void run(const WinogradTiles& tiles, Taps taps, const void* source, const void* weight,
           const WinogradEpilogue& end, void* result, void* scratch) const {
    auto* points_of_weight = static_cast<float*>(scratch);
    const Cut rows = cut(tiles.in, 8);
    parallel_for(threads_, rows.pieces, [&](std::int64_t i) {
      transform_filter(static_cast<const float*>(weight), forward_.in, forward_.out, taps,
                       {rows.first(i), rows.size(i)}, points_of_weight);
    });
    const std::int64_t block = block_of(tiles), room = block_floats(tiles, block);
    const Cut parts = cut(tiles.count(), block, threads_);
    parallel_for(threads_, parts.pieces, [&](std::int64_t i) {
      convolve_tiles(tiles, {parts.first(i), parts.size(i)}, block, static_cast<const float*>(source),
                     points_of_weight, end, static_cast<float*>(result),
                     points_of_weight + points() + i * room);
    });
  }

  WinogradTiles forward_, back_;
  Rows out_rows_;
  bool bias_;
  float slope_;
  int threads_;
};

/// Results beyond the image are computed in vain; too many of them, and direct products are as fast.
bool fills_tiles(const WinogradTiles& g) {
  return g.out_height * g.out_width * 5 >= g.down() * g.across() * 16 * 2;
}

}  // namespace

std::unique_ptr<ConvolutionPlan> plan_winograd(const ConvolutionGeometry& g,
                                               const ConvolutionPlan::Wants& wants) {
  constexpr std::int64_t kMultiple = 8;  // floats of the narrowest vector
  const bool applies = wants.compute == Dtype::f32 && g.groups == 1 && g.kernel == PerAxis{3, 3} &&
                       g.stride == PerAxis{1, 1} && g.dilation == PerAxis{1, 1} && g.padding[0] <= 2 &&
                       g.padding[1] <= 2 && g.source[1] % kMultiple == 0 && g.destination[1] % kMultiple == 0;
  if (!applies || !has_wide_vectors()) return nullptr;
  const bool worth = fills_tiles(tiles_of(g.source, g.destination, 0, 0)) &&
                     fills_tiles(tiles_of(g.destination, g.source, 0, 0));
  return worth ? std::make_unique<WinogradConvolution>(g, wants) : nullptr;
}

}  // namespace lockstep::models::cpu
