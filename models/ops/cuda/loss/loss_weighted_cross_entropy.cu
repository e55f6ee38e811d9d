// Softmax cross-entropy with class weights w, a warp per row. With label smoothing s the loss of a row is
// -sum_k q_k log p_k for q_k = w_k ((1 - s) [k is the target] + s / K), and its gradient is p sum(q) - q. The
// mean divides by the sum of the targets' weights. A label that is no class makes its row NaN.
#include <algorithm>
#include <numeric>
#include <variant>

#include "core/device/memory.h"
#include "core/error.h"
#include "models/ops/cuda/kernels.h"
#include "models/ops/cuda/linear/vocabulary.h"
#include "models/ops/cuda/loss/cross_entropy_row.cuh"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;

constexpr unsigned kRowsPerBlock = 8, kWarp = 32;

struct WeightedRows : Rowset {
  const std::int32_t* targets;
  const float* weights;
  float mean_weight;

  __device__ __forceinline__ bool counts(std::int64_t row) const {
    return row < counted && targets[row] != ignored;
  }
  __device__ __forceinline__ float target_weight(std::int64_t row) const {
    return targets[row] >= 0 && targets[row] < classes ? weights[targets[row]] : nanf("");
  }
  /// q_k
  __device__ __forceinline__ float wanted(std::int64_t row, int k) const {
    return weights[k] *
           ((k == targets[row] ? 1 - smoothing : 0.0F) + smoothing / static_cast<float>(classes));
  }
};

/// One block. A bad label counts as 1, so that its row's NaN reaches the mean.
__global__ void __launch_bounds__(1024) divisor_kernel(WeightedRows set, double* divisor) {
  __shared__ double room[32];
  double sum = 0;
  for (std::int64_t row = threadIdx.x; row < set.rows; row += blockDim.x) {
    const float weight = set.counts(row) ? set.target_weight(row) : 0.0F;
    sum += isnan(weight) ? 1.0 : static_cast<double>(weight);
  }
  sum = block_sum(sum, room);
  if (threadIdx.x == 0) *divisor = sum;
}

template <class T>
__global__ void weighted_forward_kernel(WeightedRows set, const T* logits, float* losses, Normaliser* saved) {
  const std::int64_t row = own_row<false>();
  if (row >= set.rows) return;
  const int lane = lane_of_row<false>(), classes = static_cast<int>(set.classes);
  if (!set.counts(row)) {
    if (lane == 0) losses[row] = kIgnoredRow;
    return;
  }
  const T* x = logits + row * set.step;
  const Partial all = row_partial<T, 1, false>(x, classes, false);
  const float log_sum = log2f(all.sum);
  float loss = 0;
  for (int k = lane; k < classes; k += lanes_of_row<false>()) {
    const float wanted = set.wanted(row, k);
    if (wanted > 0) loss += wanted * (log_sum - all.exponent(to_float(x[k])));
  }
  loss = warp_sum(loss) * kLn2;
  if (lane != 0) return;
  losses[row] = isnan(set.target_weight(row)) ? nanf("") : loss < 0 ? 0.0F : loss;
  saved[row] = all;
}

/// The padding of a row gets the gradient 0.
template <class T>
__global__ void weighted_backward_kernel(WeightedRows set, const T* logits, const Normaliser* saved,
                                         const double* divisor, const float* loss_scale, T* dx, bool add) {
  const float scale = loss_scale == nullptr ? 1.0F : *loss_scale;
  const float share = *divisor > 0 ? scale / static_cast<float>(*divisor) : 0.0F;
  for (std::int64_t i = first_item(); i < set.rows * set.step; i += stride()) {
    const std::int64_t row = i / set.step;
    const int k = static_cast<int>(i % set.step);
    float d = 0;
    if (k < set.classes && set.counts(row)) {
      const float all = (1 - set.smoothing) * set.target_weight(row) + set.smoothing * set.mean_weight;
      const float probability = power_of_2(saved[row].exponent(to_float(logits[i]))) / saved[row].sum;
      d = share * (all * probability - set.wanted(row, k));
    }
    dx[i] = from_float<T>(add ? to_float(dx[i]) + d : d);
  }
}

template <class T>
class WeightedCrossEntropyKernel final : public CudaKernel {
 public:
  explicit WeightedCrossEntropyKernel(const Site& site)
      : CudaKernel(site, Dtype::f32), samples_(site.input()[0]) {
    const Rows rows = rows_of(site.input());
    const auto& op = std::get<SoftmaxCrossEntropy>(site.request.node->spec);
    weights_ = allocate(device(), op.class_weights.size() * sizeof(float));
    divisor_ = allocate(device(), sizeof(double));
    copy_from_host(op.class_weights.data(), weights_.view(Dtype::f32, rows.width));
    const float all = std::accumulate(op.class_weights.begin(), op.class_weights.end(), 0.0F);
    set_ = {{rows.count, rows.width, row_step(site.request.inputs[0]), rows.count, op.ignore_index,
             op.label_smoothing},
            nullptr,
            static_cast<const float*>(weights_.data()),
            all / static_cast<float>(rows.width)};
  }

  [[nodiscard]] std::size_t saved_bytes() const override {
    return static_cast<std::size_t>(set_.rows) * sizeof(Normaliser);
  }
  [[nodiscard]] bool gradient_over_input(int input) const override { return input == 0; }
  [[nodiscard]] const double* loss_divisor() const override {
    return static_cast<const double*>(divisor_.data());
  }

  void forward(const Pass& pass, Stream& stream) override {
    const WeightedRows set = rows_in(pass);
    const auto blocks = static_cast<unsigned>((set.rows + kRowsPerBlock - 1) / kRowsPerBlock);
    divisor_kernel<<<1, 1024, 0, native(stream)>>>(set, static_cast<double*>(divisor_.data()));
    weighted_forward_kernel<<<blocks, kRowsPerBlock * kWarp, 0, native(stream)>>>(set, in<T>(), out<float>(),
                                                                                  saved<Normaliser>());
    check_launch("weighted softmax_cross_entropy");
  }
  void backward(const Pass& pass, Stream& stream) override {
    if (in_gradient<T>() == nullptr) return;
    weighted_backward_kernel<<<blocks_for(set_.rows * set_.step, device()), kBlockThreads, 0,
                               native(stream)>>>(rows_in(pass), in<T>(), saved<Normaliser>(), loss_divisor(),
                                                 pass.loss_scale, in_gradient<T>(), adds());
    check_launch("weighted softmax_cross_entropy backward");
  }

 private:
  [[nodiscard]] WeightedRows rows_in(const Pass& pass) const {
    WeightedRows set = set_;
    set.targets = in<std::int32_t>(1);
    if (pass.mode == Mode::evaluate) set.smoothing = 0;
    set.counted = (pass.rows < 0 ? samples_ : std::min(pass.rows, samples_)) * (set.rows / samples_);
    return set;
  }

  std::int64_t samples_;
  Memory weights_, divisor_;
  WeightedRows set_{};
};

}  // namespace

std::unique_ptr<Kernel> make_weighted_cross_entropy(const Site& site) {
  if (has_fp8_gradient(site.request.inputs[0]))
    throw Error(Fault::config, "class_weights do not support an output layer in fp8",
                "set train.precision to bf16");
  return make_typed<WeightedCrossEntropyKernel>(site);
}

}  // namespace lockstep::models::cuda
