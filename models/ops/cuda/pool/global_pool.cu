// The average of each channel over the whole image.
#include "models/ops/cuda/kernels.h"
#include "models/ops/cuda/pool/pool.cuh"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;

constexpr int kGlobalLanes = 32, kGlobalGroups = kBlockThreads / kGlobalLanes;

/// A volume as one tall image.
ImageSize as_images(const Shape& batch, int vector) {
  return image_size({batch[0], batch[1], pixels_of(batch), 1}, vector);
}

/// A block averages 32 vectors of one image's channels over its pixels.
template <class T, int kWidth>
__global__ void global_kernel(const T* x, T* y, std::uint32_t pixels, std::uint32_t vectors) {
  __shared__ float room[kGlobalGroups][kGlobalLanes * kWidth];
  const int lane = threadIdx.x % kGlobalLanes, group = threadIdx.x / kGlobalLanes;
  const std::uint32_t vector = blockIdx.x * kGlobalLanes + lane;
  const T* image = x + static_cast<std::int64_t>(blockIdx.y) * pixels * vectors * kWidth;
  float sum[kWidth] = {};
  if (vector < vectors) {
#pragma unroll 4
    for (std::uint32_t pixel = group; pixel < pixels; pixel += kGlobalGroups) {
      const auto v = AlignedVector<T, kWidth>::load(
          image + (static_cast<std::int64_t>(pixel) * vectors + vector) * kWidth);
#pragma unroll
      for (int k = 0; k < kWidth; ++k) sum[k] += to_float(v.values[k]);
    }
  }
#pragma unroll
  for (int k = 0; k < kWidth; ++k) room[group][lane * kWidth + k] = sum[k];
  __syncthreads();
  for (int c = threadIdx.x; c < kGlobalLanes * kWidth; c += kBlockThreads) {
    const std::uint32_t channel = blockIdx.x * kGlobalLanes * kWidth + c;
    if (channel >= vectors * kWidth) continue;
    float total = 0;
#pragma unroll
    for (int g = 0; g < kGlobalGroups; ++g) total += room[g][c];
    y[static_cast<std::int64_t>(blockIdx.y) * vectors * kWidth + channel] =
        from_float<T>(total / static_cast<float>(pixels));
  }
}

template <class T, int kWidth>
__global__ void global_backward_kernel(ImageSize in, const T* dy, T* dx, bool add) {
  const std::uint32_t step = gridDim.x * blockDim.x;
  const float pixels = static_cast<float>(in.h * in.w);
  for (std::uint32_t i = blockIdx.x * blockDim.x + threadIdx.x; i < in.places(); i += step) {
    const PixelVector here = vector_at(i, in);
    const auto d = AlignedVector<T, kWidth>::load(
        dy + (static_cast<std::int64_t>(here.n) * in.vectors + here.vector) * kWidth);
    float sum[kWidth];
#pragma unroll
    for (int k = 0; k < kWidth; ++k) sum[k] = to_float(d.values[k]) / pixels;
    put<T, kWidth>(dx, i, sum, add);
  }
}

template <class T>
class GlobalPoolKernel final : public PoolKernel<T> {
 public:
  using PoolKernel<T>::PoolKernel;

  void forward(const Pass&, Stream& stream) override {
    this->with_channels([&]<int kWidth>() {
      const ImageSize in = as_images(this->in_, kWidth);
      const dim3 grid((in.vectors + kGlobalLanes - 1) / kGlobalLanes, in.n);
      global_kernel<T, kWidth><<<grid, kBlockThreads, 0, native(stream)>>>(
          this->template in<T>(), this->template out<T>(), in.h * in.w, in.vectors);
    });
    check_launch("global average pool");
  }
  void backward(const Pass&, Stream& stream) override {
    T* dx = this->template in_gradient<T>();
    if (dx == nullptr) return;
    this->with_channels([&]<int kWidth>() {
      const ImageSize in = as_images(this->in_, kWidth);
      global_backward_kernel<T, kWidth><<<this->blocks(in), kBlockThreads, 0, native(stream)>>>(
          in, this->template out_gradient<T>(), dx, this->adds());
    });
    check_launch("global average pool backward");
  }
};

}  // namespace

std::unique_ptr<Kernel> make_global_pool(const Site& site) { return make_typed<GlobalPoolKernel>(site); }

}  // namespace lockstep::models::cuda
