#include "core/cuda/element.cuh"
#include "models/ops/cuda/convert.h"
#include "models/ops/image_order.h"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;

/// Where canonical element i of [N, C, P] lies when channels are innermost.
__device__ __forceinline__ std::int64_t channels_last(std::int64_t i, std::int64_t channels,
                                                      std::int64_t pixels) {
  const std::int64_t image = i / (channels * pixels), rest = i % (channels * pixels);
  return (image * pixels + rest % pixels) * channels + rest / pixels;
}

template <class T>
__global__ void store_kernel(const float* dense, T* stored, std::int64_t count, std::int64_t channels,
                             std::int64_t pixels) {
  for (std::int64_t i = first_item(); i < count; i += stride())
    stored[channels > 0 ? channels_last(i, channels, pixels) : i] = from_float<T>(dense[i]);
}

/// Few channels: a thread gathers a pixel from the planes, and neighbours write neighbouring pixels.
template <class T>
__global__ void store_pixels_kernel(const float* dense, T* stored, std::int64_t all_pixels,
                                    std::uint32_t channels, std::uint32_t pixels) {
  for (std::int64_t i = first_item(); i < all_pixels; i += stride()) {
    const std::int64_t image = i / pixels, pixel = i - image * pixels;
    const float* plane = dense + image * channels * pixels + pixel;
    for (std::uint32_t c = 0; c < channels; ++c)
      stored[i * channels + c] = from_float<T>(plane[static_cast<std::int64_t>(c) * pixels]);
  }
}

/// What views are cut from, without the owner of its memory.
struct Cutting {
  const std::uint8_t* pixels;
  int channels, height, width, seen_height, seen_width, hole;
  bool reflect, channels_last;
  bool rows_last;  ///< the rows of a grey image are the channels of a signal, which are innermost
  float scale[StoredImages::kMostChannels], offset[StoredImages::kMostChannels];

  __device__ __forceinline__ bool blanks(const ImageView& w, int row, int col) const {
    return hole > 0 && row >= w.hole_top && row < w.hole_top + hole && col >= w.hole_left &&
           col < w.hole_left + hole;
  }
};

template <class T>
__global__ void store_views_kernel(Cutting c, const ImageView* views, T* stored, int all_pixels) {
  const int seen = c.seen_height * c.seen_width, plane = c.height * c.width;
  for (auto i = static_cast<int>(first_item()); i < all_pixels; i += static_cast<int>(stride())) {
    const int sample = i / seen, pixel = i % seen, row = pixel / c.seen_width, col = pixel % c.seen_width;
    const ImageView w = views[sample];
    const auto from_row = static_cast<int>(seen_at(w.top + row, c.height, c.reflect));
    const auto from_col = static_cast<int>(
        seen_at(w.left + (w.mirrored != 0 ? c.seen_width - 1 - col : col), c.width, c.reflect));
    const std::uint8_t* from = from_row < 0 || from_col < 0
                                   ? nullptr
                                   : c.pixels + static_cast<std::int64_t>(w.image) * c.channels * plane +
                                         std::int64_t{from_row} * c.width + from_col;
    const bool blank = c.blanks(w, row, col);
    const int offset_in_plane = c.rows_last ? col * c.seen_height + row : pixel;
    for (int k = 0; k < c.channels; ++k) {
      const float value = from == nullptr ? 0.0F : static_cast<float>(from[std::int64_t{k} * plane]);
      const float number = __fadd_rn(__fmul_rn(value, c.scale[k]), c.offset[k]);  // as the host rounds it
      stored[c.channels_last ? static_cast<std::int64_t>(i) * c.channels + k
                             : (static_cast<std::int64_t>(sample) * c.channels + k) * seen +
                                   offset_in_plane] = from_float<T>(blank ? 0.0F : number);
    }
  }
}

template <class T>
__global__ void load_kernel(const T* stored, float* dense, std::int64_t count, std::int64_t channels,
                            std::int64_t pixels) {
  for (std::int64_t i = first_item(); i < count; i += stride())
    dense[i] = to_float(stored[channels > 0 ? channels_last(i, channels, pixels) : i]);
}

__global__ void add_mean_kernel(const float* losses, std::int64_t count, const double* divisor, float* sum) {
  __shared__ double room[32];
  double total = 0, counted = 0;
  for (std::int64_t i = threadIdx.x; i < count; i += blockDim.x) {
    if (losses[i] == kIgnoredRow) continue;
    total += static_cast<double>(losses[i]);
    counted += 1;
  }
  total = block_sum(total, room);
  counted = block_sum(counted, room);
  if (divisor != nullptr) counted = *divisor;
  if (threadIdx.x == 0 && counted > 0) *sum += static_cast<float>(total / counted);
}

struct Order {
  std::int64_t channels = 0, pixels = 0;
};
Order order_of(const TensorLayout& layout) {
  if (!layout.storage) return {};
  return {layout.shape[1], pixels_of(layout.shape)};
}

}  // namespace

void store_dense(const float* dense, const TensorLayout& layout, void* stored, Device device,
                 cudaStream_t stream) {
  const std::int64_t count = layout.shape.count();
  if (count == 0) return;
  const Order order = order_of(layout);
  constexpr std::int64_t kFewChannels = 16;  // a pixel still lies in one or two sectors of memory
  with_device_float(layout.dtype, [&]<class T>(T*) {
    if (order.channels > 0 && order.channels <= kFewChannels) {
      const std::int64_t all_pixels = count / order.channels;
      store_pixels_kernel<<<blocks_for(all_pixels, device), kBlockThreads, 0, stream>>>(
          dense, static_cast<T*>(stored), all_pixels, static_cast<std::uint32_t>(order.channels),
          static_cast<std::uint32_t>(order.pixels));
      return;
    }
    store_kernel<<<blocks_for(count, device), kBlockThreads, 0, stream>>>(
        dense, static_cast<T*>(stored), count, order.channels, order.pixels);
  });
  check_launch("store_dense");
}

void store_views(const StoredImages& images, const ImageView* views, const TensorLayout& layout, void* stored,
                 Device device, cudaStream_t stream) {
  const Shape& shape = layout.shape;
  // A model may take an image [1, C, L] as the signal [C, 1, L], or [D, H, W] as the volume [1, D, H, W].
  const std::int64_t width = shape[shape.rank() - 1], pixels = shape.count() / images.channels;
  const bool ordered = layout.storage != nullptr;
  Cutting cutting{.pixels = static_cast<const std::uint8_t*>(images.pixels.data()),
                  .channels = static_cast<int>(images.channels),
                  .height = static_cast<int>(images.height),
                  .width = static_cast<int>(images.width),
                  .seen_height = static_cast<int>(pixels / shape[0] / width),
                  .seen_width = static_cast<int>(width),
                  .hole = images.hole,
                  .reflect = images.reflect,
                  .channels_last = ordered && shape[1] == images.channels,
                  .rows_last = ordered && shape[1] != images.channels};
  std::ranges::copy(images.scale, cutting.scale);
  std::ranges::copy(images.offset, cutting.offset);
  const auto all_pixels = static_cast<int>(pixels);
  with_device_float(layout.dtype, [&]<class T>(T*) {
    store_views_kernel<<<blocks_for(all_pixels, device), kBlockThreads, 0, stream>>>(
        cutting, views, static_cast<T*>(stored), all_pixels);
  });
  check_launch("store_views");
}

void load_dense(const void* stored, const TensorLayout& layout, float* dense, Device device,
                cudaStream_t stream) {
  const std::int64_t count = layout.shape.count();
  if (count == 0) return;
  const Order order = order_of(layout);
  with_device_float(layout.dtype, [&]<class T>(T*) {
    load_kernel<<<blocks_for(count, device), kBlockThreads, 0, stream>>>(static_cast<const T*>(stored), dense,
                                                                         count, order.channels, order.pixels);
  });
  check_launch("load_dense");
}

void add_mean(const float* losses, std::int64_t count, const double* divisor, float* sum,
              cudaStream_t stream) {
  add_mean_kernel<<<1, 1024, 0, stream>>>(losses, count, divisor, sum);
  check_launch("add_mean");
}

}  // namespace lockstep::models::cuda
