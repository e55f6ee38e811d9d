// The GEMMs of a linear layer y = activation(x W^T + b) with x [rows, in], W [out, in], y [rows, out]. Used
// by the kernels that contain a linear layer.
#pragma once

#include <memory>

#include "models/ops/cuda/kernel_base.h"
#include "models/ops/cuda/product.h"
#include "models/ops/cuda/rowwise.h"

namespace lockstep::models::cuda {

struct LinearShape {
  std::int64_t rows, in, out;
  bool bias;
};

[[nodiscard]] ProductPolicy policy_of(const BackendOptions& options);

class LinearProducts {
 public:
  virtual ~LinearProducts() = default;

  struct Weights {
    const void* weight;      ///< compute dtype
    const void* bias;        ///< compute dtype
    const float* wide_bias;  ///< f32
  };
  struct Forward {
    const void* x;  ///< the pre-activation input if activates_input()
    void* y;
    const void* added = nullptr;  ///< residual added to y, or null
    void* kept = nullptr;         ///< y before GELU
    void* saved = nullptr;        ///< saved_bytes() for backward
  };
  virtual void forward(const Forward& f, const Weights& weights, void* workspace, Stream& stream) = 0;

  struct Backward {
    void* dy;  ///< may be overwritten
    /// dy is the gradient of this activation's output; `seen` is its saved tensor (see reads_input()).
    Epilogue activation = {};
    const void* seen = nullptr;
    const void* x;  ///< unless !needs_input()
    void* saved;
    GradientSlot weight, bias;  ///< of W and b
    void* dx = nullptr;         ///< gradient of x; null if not needed
    bool add = false;           ///< accumulate into dx
    /// The saved tensor of the activation that produced x. If undoes_input(), dx is the gradient of that
    /// activation's input.
    const void* made_x = nullptr;
  };
  virtual void backward(const Backward& b, const Weights& weights, void* workspace, Stream& stream) = 0;

  /// Whether forward applies the preceding activation to x itself.
  [[nodiscard]] virtual bool activates_input() const { return false; }
  /// Whether backward reads x.
  [[nodiscard]] virtual bool needs_input() const { return true; }
  /// Whether backward also differentiates the preceding activation. If not, the preceding layer does so using
  /// `seen`.
  [[nodiscard]] virtual bool undoes_input() const { return true; }
  [[nodiscard]] virtual std::size_t saved_bytes() const { return 0; }
  [[nodiscard]] virtual std::size_t workspace_bytes() const = 0;
};

/// `epilogue` follows the layer. `input_from` is the activation that produced x, if any.
[[nodiscard]] std::unique_ptr<LinearProducts> make_linear_products(const LinearShape& shape, const Site& site,
                                                                   const Epilogue& epilogue,
                                                                   const Epilogue& input_from = {});
/// The operations before and after the GEMMs of an fp8 layer.
struct Fp8Surroundings {
  Epilogue epilogue = {}, input_from = {};
  bool fp8_gradient = false;  ///< dy is E5M2, as scale_of_logits() says; no bias then
};
/// The same with fp8 operands; null if the shape does not support them.
[[nodiscard]] std::unique_ptr<LinearProducts> make_fp8_products(const LinearShape& shape, const Site& site,
                                                                const Fp8Surroundings& between);

/// Base class of kernels with linear layers. `at` is the index of a layer's first parameter.
class LayersKernel : public CudaKernel {
 public:
  using CudaKernel::CudaKernel;

 protected:
  [[nodiscard]] LinearProducts::Weights weights(const Pass& pass, std::size_t at,
                                                const LinearShape& shape) const {
    return {working<void>(pass, at), shape.bias ? working<void>(pass, at + 1) : nullptr,
            shape.bias ? master(pass, at + 1) : nullptr};
  }
  [[nodiscard]] GradientSlot bias_gradient(const Pass& pass, std::size_t at, const LinearShape& shape) const {
    return shape.bias ? gradient_slot(pass, at + 1) : GradientSlot{};
  }
};

/// Applies the bias and activation to y, for GEMMs without a fused epilogue. `rows` is the shape of y.
void finish_forward(const LinearProducts::Forward& f, const LinearProducts::Weights& weights,
                    const Rows& rows, Dtype dtype, const Epilogue& epilogue, const On& on);

}  // namespace lockstep::models::cuda
