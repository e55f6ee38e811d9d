// Box decoding and the detection loss on channels-last outputs, with one thread per cell. Targets and decoded
// boxes are f32 whatever the compute dtype. One block sums the loss of a frame, in a fixed order.
#include <variant>

#include "models/ops/box_cells.h"
#include "models/ops/cuda/aligned_vector.cuh"
#include "models/ops/cuda/kernels.h"
#include "models/ops/cuda/loss/loss_share.cuh"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;

template <class T>
struct CellReader {
  const T* x;
  __device__ float operator()(int channel) const { return to_float(x[channel]); }
};
struct CandidateWriter {
  float* y;
  std::int64_t cells;
  __device__ void operator()(int channel, float value) const { y[channel * cells] = value; }
};
template <class T>
struct CellGradientWriter {
  T* dx;
  float share;
  bool add;
  __device__ void operator()(int channel, float slope) const {
    dx[channel] = from_float<T>(add ? to_float(dx[channel]) + share * slope : share * slope);
  }
};
struct NoCellGradient {
  __device__ void operator()(int, float) const {}
};

template <class T>
__global__ void box_decode_kernel(const T* x, float* y, std::int64_t frames, BoxGrid grid,
                                  boxes::Extents extents) {
  const std::int64_t cells = extents.cells();
  for (std::int64_t i = first_item(); i < frames * cells; i += stride()) {
    float* first = y + i / cells * (boxes::kCorners + extents.classes) * cells + i % cells;
    boxes::decode_cell<float>(grid, extents.classes, boxes::cell_of(extents, i % cells),
                              CellReader<T>{x + i * extents.channels()}, CandidateWriter{first, cells});
  }
}

/// The loss of cell `i` of the microbatch.
template <class T, class Write>
__device__ float loss_of_cell(const T* x, const float* target, std::int64_t i, const BoxLoss& op,
                              const boxes::Extents& extents, const Write& write) {
  const boxes::Cell cell = boxes::cell_of(extents, i % extents.cells());
  const float* rows = target + i / extents.cells() * op.rows * boxes::kRowValues;
  return boxes::cell_loss(op, extents.classes, cell, boxes::assigned_box(op, extents, cell, rows, op.rows),
                          CellReader<T>{x + i * extents.channels()}, write);
}

template <class T>
__global__ void __launch_bounds__(kBlockThreads)
    box_loss_kernel(const T* x, const float* target, float* losses, std::int64_t counted, BoxLoss op,
                    boxes::Extents extents) {
  __shared__ double room[32];
  const std::int64_t n = blockIdx.x, values = op.rows * boxes::kRowValues;
  if (n >= counted || !boxes::is_labelled(target + n * values, values)) {
    if (threadIdx.x == 0) losses[n] = kIgnoredRow;
    return;
  }
  double sum = 0;
  for (std::int64_t i = threadIdx.x; i < extents.cells(); i += blockDim.x)
    sum +=
        static_cast<double>(loss_of_cell(x, target, n * extents.cells() + i, op, extents, NoCellGradient{}));
  sum = block_sum(sum, room);
  if (threadIdx.x == 0) losses[n] = static_cast<float>(sum);
}

template <class T>
__global__ void box_gradient_kernel(const T* x, const float* target, const float* losses, const float* share,
                                    T* dx, bool add, std::int64_t frames, BoxLoss op,
                                    boxes::Extents extents) {
  for (std::int64_t i = first_item(); i < frames * extents.cells(); i += stride()) {
    const CellGradientWriter<T> write{dx + i * extents.channels(), *share, add};
    if (losses[i / extents.cells()] != kIgnoredRow) {
      loss_of_cell(x, target, i, op, extents, write);
    } else {
      for (int channel = 0; channel < extents.channels(); ++channel) write(channel, 0.0F);
    }
  }
}

template <class T>
class BoxDecodeKernel final : public CudaKernel {
 public:
  explicit BoxDecodeKernel(const Site& site)
      : CudaKernel(site, Dtype::f32),
        grid_(std::get<BoxDecode>(site.request.node->spec).grid),
        extents_(boxes::extents_of(site.input())),
        frames_(site.input()[0]) {}

  void forward(const Pass& pass, Stream& stream) override {
    if (pass.losses_only) return;
    box_decode_kernel<<<blocks_for(frames_ * extents_.cells(), device()), kBlockThreads, 0, native(stream)>>>(
        in<T>(), out<float>(), frames_, grid_, extents_);
    check_launch("box decoding");
  }
  void backward(const Pass&, Stream&) override {}

 private:
  BoxGrid grid_;
  boxes::Extents extents_;
  std::int64_t frames_;
};

template <class T>
class BoxLossKernel final : public CudaKernel {
 public:
  explicit BoxLossKernel(const Site& site)
      : CudaKernel(site, Dtype::f32),
        op_(std::get<BoxLoss>(site.request.node->spec)),
        extents_(boxes::extents_of(site.input())),
        frames_(site.input()[0]) {}

  [[nodiscard]] std::size_t workspace_bytes() const override { return sizeof(float); }

  void forward(const Pass& pass, Stream& stream) override {
    box_loss_kernel<<<static_cast<unsigned>(frames_), kBlockThreads, 0, native(stream)>>>(
        in<T>(), in<float>(1), out<float>(), pass.rows < 0 ? frames_ : pass.rows, op_, extents_);
    check_launch("box loss");
  }
  void backward(const Pass& pass, Stream& stream) override {
    if (in_gradient<T>() == nullptr) return;
    auto* share = workspace<float>();
    const int blocks = blocks_for(frames_ * extents_.cells(), device());
    share_kernel<<<1, 1024, 0, native(stream)>>>(out<float>(), frames_, pass.loss_scale, share);
    box_gradient_kernel<<<blocks, kBlockThreads, 0, native(stream)>>>(
        in<T>(), in<float>(1), out<float>(), share, in_gradient<T>(), adds(), frames_, op_, extents_);
    check_launch("box loss backward");
  }

 private:
  BoxLoss op_;
  boxes::Extents extents_;
  std::int64_t frames_;
};

}  // namespace

std::unique_ptr<Kernel> make_box_decode(const Site& site) { return make_typed<BoxDecodeKernel>(site); }
std::unique_ptr<Kernel> make_box_loss(const Site& site) { return make_typed<BoxLossKernel>(site); }

}  // namespace lockstep::models::cuda
