// Losses between fields, a row per sample: mean squared error, smooth L1 (Girshick 2015) and binary
// cross-entropy. Targets are f32 whatever the compute dtype; NaN marks elements without one, which do not
// count. Long samples are summed in double.
#include <variant>

#include "models/ops/cuda/aligned_vector.cuh"
#include "models/ops/cuda/kernels.h"
#include "models/ops/cuda/loss/loss_share.cuh"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;

/// The loss of one element, and its derivative.
struct ElementLoss {
  enum class Kind : std::uint8_t { squared, smooth, logistic };
  Kind kind;
  float beta;  ///< smooth: d^2 / (2 beta) near zero, |d| - beta / 2 outside

  __device__ __forceinline__ float value(float x, float target) const {
    if (kind == Kind::logistic) return fmaxf(x, 0.0F) - x * target + log1pf(expf(-fabsf(x)));
    const float size = fabsf(x - target);
    if (kind == Kind::squared) return size * size;
    return size < beta ? size * size / (2 * beta) : size - beta / 2;
  }
  __device__ __forceinline__ float slope(float x, float target) const {
    if (kind == Kind::logistic) return 1 / (1 + expf(-x)) - target;
    return kind == Kind::squared ? 2 * (x - target) : fminf(fmaxf((x - target) / beta, -1.0F), 1.0F);
  }
};

template <class T>
__global__ void __launch_bounds__(1024)
    forward_kernel(const T* x, const float* target, float* losses, std::int64_t* targets,
                   std::int64_t elements, std::int64_t counted, ElementLoss loss) {
  __shared__ double room[32];
  __shared__ std::int64_t whole_room[32];
  if (blockIdx.x >= counted) {
    if (threadIdx.x == 0) losses[blockIdx.x] = kIgnoredRow;
    return;
  }
  const std::int64_t first = blockIdx.x * elements;
  double sum = 0;
  std::int64_t count = 0;
  for (std::int64_t i = threadIdx.x; i < elements; i += blockDim.x) {
    const float wanted = target[first + i];
    if (isnan(wanted)) continue;
    sum += static_cast<double>(loss.value(to_float(x[first + i]), wanted));
    ++count;
  }
  sum = block_sum(sum, room);
  count = block_sum(count, whole_room);
  if (threadIdx.x != 0) return;
  targets[blockIdx.x] = count;
  losses[blockIdx.x] = count == 0 ? kIgnoredRow : static_cast<float>(sum / static_cast<double>(count));
}

template <class T>
__global__ void backward_kernel(const T* x, const float* target, const float* losses,
                                const std::int64_t* targets, const float* share, T* dx, bool add,
                                std::int64_t count, std::int64_t elements, ElementLoss loss) {
  for (std::int64_t i = first_item(); i < count; i += stride()) {
    const std::int64_t row = i / elements;
    const bool counts = losses[row] != kIgnoredRow && !isnan(target[i]);
    const float d =
        counts ? *share / static_cast<float>(targets[row]) * loss.slope(to_float(x[i]), target[i]) : 0.0F;
    dx[i] = from_float<T>(add ? to_float(dx[i]) + d : d);
  }
}

template <class T>
class FieldLossKernel final : public CudaKernel {
 public:
  FieldLossKernel(const Site& site, const ElementLoss& loss)
      : CudaKernel(site, Dtype::f32),
        samples_(site.input()[0]),
        elements_(site.input().count() / site.input()[0]),
        loss_(loss) {}

  [[nodiscard]] std::size_t workspace_bytes() const override { return sizeof(float); }
  /// How many elements of each sample have a target.
  [[nodiscard]] std::size_t saved_bytes() const override {
    return static_cast<std::size_t>(samples_) * sizeof(std::int64_t);
  }

  void forward(const Pass& pass, Stream& stream) override {
    const std::int64_t counted = pass.rows < 0 ? samples_ : std::min(pass.rows, samples_);
    forward_kernel<<<static_cast<unsigned>(samples_), 1024, 0, native(stream)>>>(
        in<T>(), in<float>(1), out<float>(), saved<std::int64_t>(), elements_, counted, loss_);
    check_launch("field loss");
  }
  void backward(const Pass& pass, Stream& stream) override {
    if (in_gradient<T>() == nullptr) return;
    auto* share = workspace<float>();
    const std::int64_t count = samples_ * elements_;
    share_kernel<<<1, 1024, 0, native(stream)>>>(out<float>(), samples_, pass.loss_scale, share);
    backward_kernel<<<blocks_for(count, device()), kBlockThreads, 0, native(stream)>>>(
        in<T>(), in<float>(1), out<float>(), saved<std::int64_t>(), share, in_gradient<T>(), adds(), count,
        elements_, loss_);
    check_launch("field loss backward");
  }

 private:
  std::int64_t samples_, elements_;
  ElementLoss loss_;
};

}  // namespace

std::unique_ptr<Kernel> make_mean_squared_error(const Site& site) {
  return make_typed<FieldLossKernel>(site, ElementLoss{ElementLoss::Kind::squared, 0});
}
std::unique_ptr<Kernel> make_binary_cross_entropy(const Site& site) {
  return make_typed<FieldLossKernel>(site, ElementLoss{ElementLoss::Kind::logistic, 0});
}
std::unique_ptr<Kernel> make_smooth_l1(const Site& site) {
  const float beta = std::get<SmoothL1>(site.request.node->spec).beta;
  return make_typed<FieldLossKernel>(site, ElementLoss{ElementLoss::Kind::smooth, beta});
}

}  // namespace lockstep::models::cuda
