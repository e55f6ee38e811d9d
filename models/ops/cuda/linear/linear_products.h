// The products of a linear layer y = activation(x W^T + b) with x [rows, in], W [out, in], y [rows, out]. For
// the kernels that contain a linear layer.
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
    const void* x;  ///< before the activation that made it if activates_input()
    void* y;
    const void* added = nullptr;  ///< joins y, or null
    void* kept = nullptr;         ///< y before GELU
    void* saved = nullptr;        ///< saved_bytes() for backward
  };
  virtual void forward(const Forward& f, const Weights& weights, void* workspace, Stream& stream) = 0;

  struct Backward {
    void* dy;  ///< may be overwritten
    /// dy is of this activation's result, and `seen` what the activation shows of itself (reads_input()).
    Epilogue activation = {};
    const void* seen = nullptr;
    const void* x;  ///< unless !needs_input()
    void* saved;
    GradientSlot weight, bias;  ///< of W and b
    void* dx = nullptr;         ///< of x; null: nobody wants it
    bool add = false;           ///< to what is there
    /// What the activation that made x shows of itself: dx becomes the gradient before it, unless
    /// !undoes_input().
    const void* made_x = nullptr;
  };
  virtual void backward(const Backward& b, const Weights& weights, void* workspace, Stream& stream) = 0;

  /// Whether forward itself applies the activation that made x.
  [[nodiscard]] virtual bool activates_input() const { return false; }
  /// Whether backward reads x.
  [[nodiscard]] virtual bool needs_input() const { return true; }
  /// Whether dx is that before the activation which made x. Else the layer that made x gets it with `seen`.
  [[nodiscard]] virtual bool undoes_input() const { return true; }
  [[nodiscard]] virtual std::size_t saved_bytes() const { return 0; }
  [[nodiscard]] virtual std::size_t workspace_bytes() const = 0;
};

/// `epilogue` follows the layer. `input_from` is the activation that made x, none if x comes from elsewhere.
[[nodiscard]] std::unique_ptr<LinearProducts> make_linear_products(const LinearShape& shape, const Site& site,
                                                                   const Epilogue& epilogue,
                                                                   const Epilogue& input_from = {});
/// What the products of an fp8 layer stand between.
struct Fp8Surroundings {
  Epilogue epilogue = {}, input_from = {};
  bool fp8_gradient = false;  ///< dy is E5M2, as scale_of_logits() says; no bias then
};
/// The same with operands in fp8; null where the shape allows none.
[[nodiscard]] std::unique_ptr<LinearProducts> make_fp8_products(const LinearShape& shape, const Site& site,
                                                                const Fp8Surroundings& between);

/// What kernels with linear layers share: the slots of a layer, `at` the first of them.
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

/// For products that cannot do it themselves: joins the bias and the activation to y. `rows`: of y.
void finish_forward(const LinearProducts::Forward& f, const LinearProducts::Weights& weights,
                    const Rows& rows, Dtype dtype, const Epilogue& epilogue, const On& on);

}  // namespace lockstep::models::cuda
