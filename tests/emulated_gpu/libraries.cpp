// What the CUDA backend asks of cuBLASLt and cuDNN: products and convolutions as plain loops. Attention and
// small convolutions are refused, so that they run on the project's own kernels.
#include <cuda_fp8.h>

#include <utility>
#include <vector>

#include "core/cuda/element.cuh"
#include "models/ops/cuda/activation.cuh"
#include "models/ops/cuda/attention/attention_plan.h"
#include "models/ops/cuda/convolution/convolution_plan.h"
#include "models/ops/cuda/product.h"
#include "models/ops/cuda/versions.h"
#include "tests/simulated_gpu/runtime/streams.h"

namespace lockstep::models::cuda {
namespace {

using lockstep::cuda::from_float;
using lockstep::cuda::to_float;
using lockstep::cuda::with_device_float;

float number_of(std::uint8_t byte, __nv_fp8_interpretation_t format) {
  return __half2float(__half(__nv_cvt_fp8_to_halfraw(byte, format)));
}

/// Where the elements of a matrix lie, as stored.
struct Matrix {
  const void* data;
  std::int64_t rows, columns, row_step;
  bool transposed;  ///< the matrix is [columns, rows] then
  Dtype dtype;
  Fp8 fp8;
};

/// Dense, as the product takes it.
std::vector<float> read(const Matrix& matrix) {
  std::vector<float> dense(static_cast<std::size_t>(matrix.rows * matrix.columns));
  const auto fill = [&](const auto& at) {
    for (std::int64_t i = 0; i < matrix.rows; ++i)
      for (std::int64_t j = 0; j < matrix.columns; ++j)
        dense[static_cast<std::size_t>(matrix.transposed ? j * matrix.rows + i : i * matrix.columns + j)] =
            at(i * matrix.row_step + j);
  };
  if (matrix.fp8 != Fp8::none) {
    const auto format = matrix.fp8 == Fp8::e4m3 ? __NV_E4M3 : __NV_E5M2;
    fill([&](std::int64_t i) { return number_of(static_cast<const std::uint8_t*>(matrix.data)[i], format); });
    return dense;
  }
  with_device_float(matrix.dtype, [&]<class T>(T*) {
    fill([&](std::int64_t i) { return to_float(static_cast<const T*>(matrix.data)[i]); });
  });
  return dense;
}

constexpr Epilogue kGelu{Activation::gelu_tanh};

/// Number `batch` of an operand, in elements of `bytes`.
template <class Pointer>
Pointer step(Pointer data, std::int64_t elements, std::size_t bytes) {
  if (data == nullptr) return nullptr;
  // NOLINTNEXTLINE(performance-no-int-to-ptr): serves const and mutable pointers alike
  return reinterpret_cast<Pointer>(reinterpret_cast<std::uintptr_t>(data) +
                                   static_cast<std::size_t>(elements) * bytes);
}

/// One matrix of a batch.
template <class T>
void multiply(const ProductSpec& s, const Product::Operands& o, std::int64_t batch) {
  const std::size_t element = s.a8 == Fp8::none ? size_of(s.input) : 1;
  const auto width = [](std::int64_t given, std::int64_t dense) { return given > 0 ? given : dense; };
  const auto matrix = [&](const void* data, std::int64_t rows, std::int64_t columns, std::int64_t row_step,
                          bool transposed, Fp8 fp8) {
    if (transposed) std::swap(rows, columns);
    return read({data, rows, columns, width(row_step, columns), transposed, s.input, fp8});
  };
  const std::vector<float> a =
      matrix(step(o.a, batch * s.step_a, element), s.m, s.k, s.row_a, s.transpose_a, s.a8);
  const std::vector<float> b =
      matrix(step(o.b, batch * s.step_b, element), s.k, s.n, s.row_b, s.transpose_b, s.b8);
  float scale = o.scale;
  if (s.a8 != Fp8::none) scale *= *o.inverse_scale_a * *o.inverse_scale_b;
  const auto n = static_cast<std::size_t>(s.n), k = static_cast<std::size_t>(s.k);
  auto* c = static_cast<T*>(step(o.c, batch * s.step_c, sizeof(T)));
  const auto* added = static_cast<const T*>(step(o.added, batch * s.step_c, sizeof(T)));
  auto* beside = static_cast<T*>(step(o.beside, batch * s.step_c, sizeof(T)));
  std::vector<float> row(n);
  for (std::int64_t i = 0; i < s.m; ++i) {
    std::ranges::fill(row, 0.0F);
    for (std::size_t p = 0; p < k; ++p) {
      const float left = a[static_cast<std::size_t>(i) * k + p];
      for (std::size_t j = 0; j < n; ++j) row[j] += left * b[p * n + j];
    }
    const std::int64_t first = i * width(s.row_c, s.n);
    for (std::size_t j = 0; j < n; ++j) {
      const std::int64_t at = first + static_cast<std::int64_t>(j);
      float value = row[j] * scale;
      if (added != nullptr) value += to_float(added[at]);
      if (s.bias) value += to_float(static_cast<const T*>(o.bias)[j]);
      if (s.tail == Tail::relu) value = std::fmax(value, 0.0F);
      if (s.tail == Tail::gelu) beside[at] = from_float<T>(value);
      if (s.tail == Tail::gelu) value = activated(value, kGelu);
      if (s.tail == Tail::gelu_gradient) value *= slope_at(to_float(beside[at]), kGelu);
      c[at] = from_float<T>(value);
    }
  }
}

/// fp8 as on a GPU: whole 16 elements, b transposed, and not both of the wider range.
bool refused(const ProductSpec& s) {
  if (s.a8 == Fp8::none) return false;
  const bool whole = s.m % 16 == 0 && s.n % 16 == 0 && s.k % 16 == 0;
  return !whole || s.transpose_a || !s.transpose_b || (s.a8 == Fp8::e5m2 && s.b8 == Fp8::e5m2);
}

}  // namespace

struct Product::Plan {
  ProductSpec spec;
};

std::optional<Product> Product::try_make(const ProductSpec& spec, const ProductPolicy& /*policy*/) {
  if (refused(spec)) return std::nullopt;
  return Product(std::make_unique<Plan>(spec));
}
Product::Product(const ProductSpec& spec, const ProductPolicy& /*policy*/)
    : plan_(std::make_unique<Plan>(spec)) {}
Product::Product(std::unique_ptr<Plan> plan) : plan_(std::move(plan)) {}
Product::Product(Product&&) noexcept = default;
Product& Product::operator=(Product&&) noexcept = default;
Product::~Product() = default;

void Product::run(const Operands& operands, void* /*workspace*/, Stream& stream) const {
  simulated_gpu::enqueue(lockstep::cuda::native(stream), [spec = plan_->spec, operands] {
    with_device_float(spec.output, [&]<class T>(T*) {
      for (std::int64_t batch = 0; batch < spec.batch; ++batch) multiply<T>(spec, operands, batch);
    });
  });
}

namespace {

/// Arrays of one dtype, read and written as float.
struct Numbers {
  void* data;
  Dtype dtype;
  [[nodiscard]] std::vector<float> read(std::int64_t count) const {
    std::vector<float> numbers(static_cast<std::size_t>(count));
    with_device_float(dtype, [&]<class T>(T*) {
      for (std::size_t i = 0; i < numbers.size(); ++i) numbers[i] = to_float(static_cast<const T*>(data)[i]);
    });
    return numbers;
  }
  void write(const std::vector<float>& numbers, bool add) const {
    with_device_float(dtype, [&]<class T>(T*) {
      T* to = static_cast<T*>(data);
      for (std::size_t i = 0; i < numbers.size(); ++i)
        to[i] = from_float<T>(add ? to_float(to[i]) + numbers[i] : numbers[i]);
    });
  }
};

/// Calls visit(place in the result, in the image, in the weight) for each product of a convolution; channels
/// are innermost.
template <class Visit>
void each_product(const ConvolutionGeometry& g, const Visit& visit) {
  const std::int64_t channels = g.image[1], filters = g.result[1], each = channels / g.groups;
  const std::int64_t window = product_of(g.kernel);
  const auto taps = [&](std::int64_t result, std::int64_t image, std::int64_t weight) {
    for (std::int64_t k = 0; k < filters; ++k) {
      const std::int64_t first = k / (filters / g.groups) * each;
      for (std::int64_t c = 0; c < each; ++c)
        visit(static_cast<std::size_t>(result * filters + k),
              static_cast<std::size_t>(image * channels + first + c),
              static_cast<std::size_t>((k * window + weight) * each + c));
    }
  };
  const PerAxis from = volume_extents(g.image), to = volume_extents(g.result);
  const Sliding w = sliding_of(g);
  for (std::int64_t result = 0; result < g.result.count() / filters; ++result) {
    for (std::int64_t weight = 0; weight < window; ++weight) {
      std::int64_t sample = result, tap = weight, pixel = 0, step = 1;
      bool inside = true;
      for (std::size_t i = kVolumeAxes; i-- > 0; sample /= to[i], tap /= w.kernel[i], step *= from[i]) {
        const std::int64_t at =
            sample % to[i] * w.stride[i] - w.padding[i] + tap % w.kernel[i] * w.dilation[i];
        inside = inside && at >= 0 && at < from[i];
        pixel += at * step;
      }
      if (inside) taps(result, sample * step + pixel, weight);
    }
  }
}

void convolve(const ConvolutionRequest& r, const ConvolutionArrays& arrays) {
  const ConvolutionGeometry& g = r.geometry;
  const auto read = [&](Direction written, void* data, const Shape& shape) {
    if (r.direction == written) return std::vector<float>(static_cast<std::size_t>(shape.count()));
    return Numbers{data, r.dtype}.read(shape.count());
  };
  std::vector<float> result = read(Direction::forward, arrays.result, g.result);
  std::vector<float> image = read(Direction::image_gradient, arrays.image, g.image);
  std::vector<float> weight = read(Direction::weight_gradient, arrays.weight, g.weight());
  const auto write = [&](void* data, const std::vector<float>& numbers) {
    Numbers{data, r.written}.write(numbers, r.add);
  };
  switch (r.direction) {
    case Direction::forward:
      each_product(g, [&](auto y, auto x, auto w) { result[y] += image[x] * weight[w]; });
      return write(arrays.result, result);
    case Direction::image_gradient:
      each_product(g, [&](auto y, auto x, auto w) { image[x] += result[y] * weight[w]; });
      return write(arrays.image, image);
    case Direction::weight_gradient:
      each_product(g, [&](auto y, auto x, auto w) { weight[w] += result[y] * image[x]; });
      return write(arrays.weight, weight);
  }
}

class HostConvolution final : public ConvolutionPlan {
 public:
  explicit HostConvolution(const ConvolutionRequest& request) : request_(request) {}
  [[nodiscard]] std::size_t workspace_bytes() const override { return 0; }
  [[nodiscard]] double measured_ms() const override { return 0; }
  void run(const ConvolutionArrays& arrays, void* /*workspace*/, cudaStream_t stream) const override {
    simulated_gpu::enqueue(stream, [request = request_, arrays] { convolve(request, arrays); });
  }

 private:
  ConvolutionRequest request_;
};

}  // namespace

std::shared_ptr<AttentionPlan> attention_plan(const AttentionPlanSpec& /*spec*/) { return nullptr; }
/// Small ones are left to the project's own kernels, which start a block for each weight.
ConvolutionPlanPtr cudnn_convolution(const ConvolutionRequest& request) {
  constexpr std::int64_t kSmall = 256;
  if (request.geometry.weight().count() <= kSmall) return nullptr;
  return std::make_shared<HostConvolution>(request);
}
std::string cudnn_version() { return "none"; }

}  // namespace lockstep::models::cuda

namespace lockstep::models {

std::vector<std::pair<std::string, std::string>> cuda_backend_libraries() { return {}; }

}  // namespace lockstep::models
