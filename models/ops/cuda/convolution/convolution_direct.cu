// Convolutions as plain loops, one thread an element that is written: for the geometries and dtypes that
// cuDNN has no engine for (odd depthwise convolutions, transposed ones with uneven padding). Sums are f32, in
// a fixed order.
#include "core/cuda/element.cuh"
#include "models/ops/cuda/convolution/convolution_plan.h"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;

/// One spatial axis.
struct Axis {
  int image, result, kernel, stride, pad, dilation;

  /// The image position that tap `tap` of result position `at` reads, or -1.
  __device__ __forceinline__ int read_by(int at, int tap) const {
    const int position = at * stride - pad + tap * dilation;
    return position >= 0 && position < image ? position : -1;
  }
  /// The result position whose tap `tap` reads image position `at`, or -1.
  __device__ __forceinline__ int reader_of(int at, int tap) const {
    const int position = at + pad - tap * dilation;
    return position >= 0 && position % stride == 0 && position / stride < result ? position / stride : -1;
  }
};

/// Sizes as the device code wants them: image [n, d, h, w, c], result [n, d, h, w, k], weight [k, d, h, w,
/// cg].
struct Sizes {
  int n, c, k, cg, kg;
  Axis d, h, w;
};

Sizes sizes_of(const ConvolutionGeometry& g) {
  const auto narrow = [](std::int64_t i) { return static_cast<int>(i); };
  const PerAxis image = volume_extents(g.image), result = volume_extents(g.result);
  const Sliding s = sliding_of(g);
  const auto axis = [&](std::size_t i) {
    return Axis{narrow(image[i]),    narrow(result[i]),    narrow(s.kernel[i]),
                narrow(s.stride[i]), narrow(s.padding[i]), narrow(s.dilation[i])};
  };
  return {narrow(g.image[0]),
          narrow(g.image[1]),
          narrow(g.result[1]),
          narrow(g.image[1] / g.groups),
          narrow(g.result[1] / g.groups),
          axis(0),
          axis(1),
          axis(2)};
}

/// A position in an image, a result or a weight, without its innermost channel.
struct Voxel {
  std::int64_t n;
  int d, h, w;
};
/// From and to its flat index; `kExtent` selects the tensor.
template <int Axis::*kExtent>
__device__ __forceinline__ Voxel voxel_at(const Sizes& z, std::int64_t index) {
  const std::int64_t line = index / z.w.*kExtent, plane = line / z.h.*kExtent;
  return {plane / z.d.*kExtent, static_cast<int>(plane % z.d.*kExtent), static_cast<int>(line % z.h.*kExtent),
          static_cast<int>(index % z.w.*kExtent)};
}
template <int Axis::*kExtent>
__device__ __forceinline__ std::int64_t index_of(const Sizes& z, const Voxel& at) {
  return ((at.n * z.d.*kExtent + at.d) * z.h.*kExtent + at.h) * z.w.*kExtent + at.w;
}

template <class T>
__device__ __forceinline__ void put(T* to, float value, bool add) {
  *to = from_float<T>(add ? to_float(*to) + value : value);
}

template <class T>
__device__ float result_at(const Sizes& z, const T* image, const T* weight, const Voxel& at, int k) {
  const int channel = k / z.kg * z.cg;
  float sum = 0;
  for (int t = 0; t < z.d.kernel; ++t) {
    const int plane = z.d.read_by(at.d, t);
    if (plane < 0) continue;
    for (int r = 0; r < z.h.kernel; ++r) {
      const int row = z.h.read_by(at.h, r);
      if (row < 0) continue;
      for (int s = 0; s < z.w.kernel; ++s) {
        const Voxel read{at.n, plane, row, z.w.read_by(at.w, s)};
        if (read.w < 0) continue;
        const T* from = image + index_of<&Axis::image>(z, read) * z.c + channel;
        const T* by = weight + index_of<&Axis::kernel>(z, {k, t, r, s}) * z.cg;
        for (int c = 0; c < z.cg; ++c) sum += to_float(from[c]) * to_float(by[c]);
      }
    }
  }
  return sum;
}

template <class T>
__global__ void forward_kernel(Sizes z, const T* image, const T* weight, T* result, std::int64_t count,
                               bool add) {
  for (std::int64_t i = first_item(); i < count; i += stride())
    put(result + i,
        result_at(z, image, weight, voxel_at<&Axis::result>(z, i / z.k), static_cast<int>(i % z.k)), add);
}

template <class T>
__device__ float image_gradient_at(const Sizes& z, const T* weight, const T* result, const Voxel& at, int c) {
  const int k0 = c / z.cg * z.kg;
  float sum = 0;
  for (int t = 0; t < z.d.kernel; ++t) {
    const int plane = z.d.reader_of(at.d, t);
    if (plane < 0) continue;
    for (int r = 0; r < z.h.kernel; ++r) {
      const int row = z.h.reader_of(at.h, r);
      if (row < 0) continue;
      for (int s = 0; s < z.w.kernel; ++s) {
        const Voxel reader{at.n, plane, row, z.w.reader_of(at.w, s)};
        if (reader.w < 0) continue;
        const T* from = result + index_of<&Axis::result>(z, reader) * z.k + k0;
        for (int k = 0; k < z.kg; ++k)
          sum += to_float(from[k]) *
                 to_float(weight[index_of<&Axis::kernel>(z, {k0 + k, t, r, s}) * z.cg + c % z.cg]);
      }
    }
  }
  return sum;
}

template <class T>
__global__ void image_gradient_kernel(Sizes z, T* image, const T* weight, const T* result, std::int64_t count,
                                      bool add) {
  for (std::int64_t i = first_item(); i < count; i += stride())
    put(image + i,
        image_gradient_at(z, weight, result, voxel_at<&Axis::image>(z, i / z.c), static_cast<int>(i % z.c)),
        add);
}

/// A block sums one weight's gradient over images and places.
template <class T, class W>
__global__ void weight_gradient_kernel(Sizes z, const T* image, W* weight, const T* result, bool add) {
  __shared__ float room[32];
  const Voxel tap = voxel_at<&Axis::kernel>(z, blockIdx.x / z.cg);
  const std::int64_t k = tap.n, channel = k / z.kg * z.cg + blockIdx.x % z.cg;
  const std::int64_t places = index_of<&Axis::result>(z, {z.n, 0, 0, 0});
  float sum = 0;
  for (std::int64_t i = threadIdx.x; i < places; i += blockDim.x) {
    const Voxel at = voxel_at<&Axis::result>(z, i);
    const Voxel read{at.n, z.d.read_by(at.d, tap.d), z.h.read_by(at.h, tap.h), z.w.read_by(at.w, tap.w)};
    if (read.d < 0 || read.h < 0 || read.w < 0) continue;
    sum += to_float(image[index_of<&Axis::image>(z, read) * z.c + channel]) * to_float(result[i * z.k + k]);
  }
  sum = block_sum(sum, room);
  if (threadIdx.x == 0) put(weight + blockIdx.x, sum, add);
}

class DirectPlan final : public ConvolutionPlan {
 public:
  explicit DirectPlan(const ConvolutionRequest& request)
      : request_(request), sizes_(sizes_of(request.geometry)) {}

  [[nodiscard]] std::size_t workspace_bytes() const override { return 0; }
  [[nodiscard]] double measured_ms() const override { return 0; }
  void run(const ConvolutionArrays& arrays, void*, cudaStream_t stream) const override {
    with_device_float(request_.dtype, [&]<class T>(T*) { run_typed<T>(arrays, stream); });
    check_launch("direct convolution");
  }

 private:
  template <class T>
  void run_typed(const ConvolutionArrays& arrays, cudaStream_t on) const {
    auto* image = static_cast<T*>(arrays.image);
    auto* weight = static_cast<T*>(arrays.weight);
    auto* result = static_cast<T*>(arrays.result);
    const auto blocks = [&](std::int64_t count) { return blocks_for(count, request_.device); };
    if (request_.direction == Direction::forward) {
      const std::int64_t count = request_.geometry.result.count();
      forward_kernel<<<blocks(count), kBlockThreads, 0, on>>>(sizes_, image, weight, result, count,
                                                              request_.add);
    } else if (request_.direction == Direction::image_gradient) {
      const std::int64_t count = request_.geometry.image.count();
      image_gradient_kernel<<<blocks(count), kBlockThreads, 0, on>>>(sizes_, image, weight, result, count,
                                                                     request_.add);
    } else {
      const auto count = static_cast<unsigned>(request_.geometry.weight().count());
      with_device_float(request_.written, [&]<class W>(W*) {
        weight_gradient_kernel<<<count, kBlockThreads, 0, on>>>(sizes_, image, static_cast<W*>(arrays.weight),
                                                                result, request_.add);
      });
    }
  }

  ConvolutionRequest request_;
  Sizes sizes_;
};

}  // namespace

ConvolutionPlanPtr direct_convolution(const ConvolutionRequest& request) {
  return std::make_shared<DirectPlan>(request);
}

}  // namespace lockstep::models::cuda
