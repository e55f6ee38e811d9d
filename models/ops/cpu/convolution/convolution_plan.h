// A convolution algorithm: forward, input gradient and weight gradient on channels-last images, and the
// weight's memory layout. A transposed convolution is the input gradient of a convolution, so one plan serves
// both with source and destination swapped, and the weight shapes match PyTorch's.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>

#include "core/dtype.h"
#include "core/shape.h"
#include "core/storage.h"
#include "models/ops/spatial.h"

namespace lockstep::models::cpu {

/// A plain convolution between `source` and `destination`, with a window over all their spatial axes.
struct ConvolutionGeometry : Sliding {
  Shape source, destination;
  std::int64_t groups;
};

class ConvolutionPlan {
 public:
  struct Wants {
    Dtype compute;
    bool bias;  ///< added by convolve() and differentiated by weight_gradient()
    bool relu;  ///< in convolve()
    float slope;
    bool transposed;      ///< the layer runs convolve_back() as its forward
    bool input_gradient;  ///< of the layer
    int threads;
    bool tied = false;  ///< a convolution and its transpose share the weight, and so its order
  };
  virtual ~ConvolutionPlan() = default;

  /// The order in which the layer's weight is stored.
  [[nodiscard]] virtual StorageOrderPtr weight_order() const = 0;
  /// Bytes of scratch that any of the calls needs.
  [[nodiscard]] virtual std::size_t scratch_bytes() const = 0;

  struct Weights {
    const void* weight;
    const void* bias;  ///< f32, or null
  };
  struct WeightGradients {
    float* weight;
    float* bias;  ///< or null
    bool add;
  };
  /// destination = convolution of source.
  virtual void convolve(const void* source, const Weights& weights, void* destination, void* scratch) = 0;
  /// source = gradient with respect to the source.
  virtual void convolve_back(const void* destination, const Weights& weights, void* source,
                             void* scratch) = 0;
  virtual void weight_gradient(const void* source, const void* destination, const WeightGradients& gradients,
                               void* scratch) = 0;
};

/// Uses oneDNN's direct convolutions.
[[nodiscard]] std::unique_ptr<ConvolutionPlan> plan_direct(const ConvolutionGeometry& geometry,
                                                           const ConvolutionPlan::Wants& wants);
/// Uses Winograd's algorithm, which takes about half the time. Returns null unless the kernel is 3 x 3 with
/// stride 1 in f32 and the channel counts are multiples of 8.
[[nodiscard]] std::unique_ptr<ConvolutionPlan> plan_winograd(const ConvolutionGeometry& geometry,
                                                             const ConvolutionPlan::Wants& wants);

}  // namespace lockstep::models::cpu
