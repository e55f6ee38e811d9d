// Max pooling over channels-last images and volumes; a block walks along one line of pixels. Forward
// remembers the winner's position in its window, backward gathers for each input from the windows that cover
// it, so nothing is added atomically. The windows of the common networks are constants to the compiler: the
// divisions would cost more than the memory.
#include <variant>

#include "models/ops/cuda/kernels.h"
#include "models/ops/cuda/pool/pool.cuh"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;

/// A window of fixed size on images.
template <int kKernel, int kStride>
struct SquareWindow {
  static constexpr int kernel_h = kKernel, kernel_w = kKernel, stride_h = kStride, stride_w = kStride;
  static constexpr int kernel_d = 1, stride_d = 1, pad_d = 0, in_depth = 1, out_depth = 1;
  int pad_h, pad_w;
  explicit SquareWindow(const Window& w) : pad_h(w.pad_h), pad_w(w.pad_w) {}
};

/// First place of a line of pixels, and a move to its i-th place.
__device__ __forceinline__ PixelVector line_of(std::uint32_t line, const ImageSize& size) {
  return {line / size.h, static_cast<int>(line % size.h), 0, 0};
}
__device__ __forceinline__ void move_along(PixelVector& here, std::uint32_t i, const ImageSize& size) {
  here.col = static_cast<int>(i / size.vectors);
  here.vector = i % size.vectors;
}

/// Positions in their windows of a vector's winners.
template <class Index, int kWidth>
struct alignas(sizeof(Index) * kWidth) Winners {
  Index at[kWidth];
};

/// Takes over what is greater, the first of all, and NaN.
template <class T, int kWidth, class Index>
__device__ __forceinline__ void challenge(const AlignedVector<T, kWidth>& v, Index position, bool first,
                                          float (&best)[kWidth], Winners<Index, kWidth>& winners) {
#pragma unroll
  for (int k = 0; k < kWidth; ++k) {
    const float value = to_float(v.values[k]);
    if (!first && !(value > best[k]) && value == value) continue;
    best[k] = value;
    winners.at[k] = position;
  }
}

template <class T, int kWidth, class Index, class W>
__global__ void max_kernel(W w, ImageSize in, ImageSize out, const T* x, T* y,
                           Winners<Index, kWidth>* winners) {
  PixelVector here = line_of(blockIdx.x, out);
  const std::int64_t line = static_cast<std::int64_t>(blockIdx.x) * out.w * out.vectors;
  const int out_plane = static_cast<int>(here.n % w.out_depth);
  const Range planes = covered(out_plane, w.kernel_d, w.stride_d, w.pad_d, w.in_depth);
  for (std::uint32_t i = threadIdx.x; i < out.w * out.vectors; i += blockDim.x) {
    move_along(here, i, out);
    const Range rows = covered(here.row, w.kernel_h, w.stride_h, w.pad_h, static_cast<int>(in.h));
    const Range cols = covered(here.col, w.kernel_w, w.stride_w, w.pad_w, static_cast<int>(in.w));
    const int corner = (here.row * w.stride_h - w.pad_h) * w.kernel_w + here.col * w.stride_w - w.pad_w;
    float best[kWidth];
    Winners<Index, kWidth> winner;
    for (int plane = planes.first; plane < planes.last; ++plane) {
      const PixelVector there = in_plane(here, w.out_depth, plane, w.in_depth);
      const int before = (plane - out_plane * w.stride_d + w.pad_d) * w.kernel_h * w.kernel_w;
      for (int row = rows.first; row < rows.last; ++row)
        for (int col = cols.first; col < cols.last; ++col)
          challenge(AlignedVector<T, kWidth>::load(x + place_of(there, row, col, in) * kWidth),
                    static_cast<Index>(before + row * w.kernel_w + col - corner),
                    plane == planes.first && row == rows.first && col == cols.first, best, winner);
    }
    put<T, kWidth>(y, line + i, best, false);
    winners[line + i] = winner;
  }
}

template <class T, int kWidth, class Index, class W>
__global__ void max_backward_kernel(W w, ImageSize in, ImageSize out, const T* dy,
                                    const Winners<Index, kWidth>* winners, T* dx, bool add) {
  PixelVector here = line_of(blockIdx.x, in);
  const std::int64_t line = static_cast<std::int64_t>(blockIdx.x) * in.w * in.vectors;
  const int plane = static_cast<int>(here.n % w.in_depth);
  const Range planes = covering(plane, w.kernel_d, w.stride_d, w.pad_d, w.out_depth);
  for (std::uint32_t i = threadIdx.x; i < in.w * in.vectors; i += blockDim.x) {
    move_along(here, i, in);
    const Range rows = covering(here.row, w.kernel_h, w.stride_h, w.pad_h, static_cast<int>(out.h));
    const Range cols = covering(here.col, w.kernel_w, w.stride_w, w.pad_w, static_cast<int>(out.w));
    float sum[kWidth] = {};
    for (int o = planes.first; o < planes.last; ++o) {
      const PixelVector there = in_plane(here, w.in_depth, o, w.out_depth);
      const int rows_before = (plane - o * w.stride_d + w.pad_d) * w.kernel_h;
      for (int p = rows.first; p < rows.last; ++p) {
        for (int q = cols.first; q < cols.last; ++q) {
          const std::int64_t place = place_of(there, p, q, out);
          const auto winner = winners[place];
          const auto d = AlignedVector<T, kWidth>::load(dy + place * kWidth);
          const int position = (rows_before + here.row - p * w.stride_h + w.pad_h) * w.kernel_w + here.col -
                               q * w.stride_w + w.pad_w;
#pragma unroll
          for (int k = 0; k < kWidth; ++k)
            sum[k] += static_cast<int>(winner.at[k]) == position ? to_float(d.values[k]) : 0.0F;
        }
      }
    }
    put<T, kWidth>(dx, line + i, sum, add);
  }
}

template <class T>
class MaxPoolKernel final : public PoolKernel<T> {
 public:
  explicit MaxPoolKernel(const Site& site) : PoolKernel<T>(site), window_(window_of<MaxPool>(site)) {}
  [[nodiscard]] std::size_t saved_bytes() const override {
    return static_cast<std::size_t>(this->out_.count()) * (small() ? 1 : 2);
  }

  void forward(const Pass&, Stream& stream) override {
    with_index([&]<int kWidth, class Index>(const auto& window) {
      const ImageSize in = image_size(this->in_, kWidth), out = image_size(this->out_, kWidth);
      max_kernel<T, kWidth, Index><<<out.n * out.h, kBlockThreads, 0, native(stream)>>>(
          window, in, out, this->template in<T>(), this->template out<T>(),
          this->template saved<Winners<Index, kWidth>>());
    });
    check_launch("max pool");
  }
  void backward(const Pass&, Stream& stream) override {
    T* dx = this->template in_gradient<T>();
    if (dx == nullptr) return;
    with_index([&]<int kWidth, class Index>(const auto& window) {
      const ImageSize in = image_size(this->in_, kWidth), out = image_size(this->out_, kWidth);
      max_backward_kernel<T, kWidth, Index><<<in.n * in.h, kBlockThreads, 0, native(stream)>>>(
          window, in, out, this->template out_gradient<T>(), this->template saved<Winners<Index, kWidth>>(),
          dx, this->adds());
    });
    check_launch("max pool backward");
  }

 private:
  [[nodiscard]] bool small() const {
    return window_.kernel_d * window_.kernel_h * window_.kernel_w <= UINT8_MAX;
  }
  template <class Run>
  void with_index(const Run& run) const {
    this->with_channels([&]<int kWidth>() {
      if (square(3, 2)) return run.template operator()<kWidth, std::uint8_t>(SquareWindow<3, 2>(window_));
      if (square(2, 2)) return run.template operator()<kWidth, std::uint8_t>(SquareWindow<2, 2>(window_));
      if (small()) return run.template operator()<kWidth, std::uint8_t>(window_);
      run.template operator()<kWidth, std::uint16_t>(window_);
    });
  }
  [[nodiscard]] bool square(int kernel, int stride) const {
    const Window& w = window_;
    return this->in_.rank() == 4 && w.kernel_h == kernel && w.kernel_w == kernel && w.stride_h == stride &&
           w.stride_w == stride;
  }
  Window window_;
};

}  // namespace

std::unique_ptr<Kernel> make_max_pool(const Site& site) { return make_typed<MaxPoolKernel>(site); }

}  // namespace lockstep::models::cuda
