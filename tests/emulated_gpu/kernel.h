// What a translated kernel (translate.py) finds on the host: its launch, where it is, and CUDA's device
// functions as far as the project uses them. Included before all else.
#pragma once

#include <cuda_bf16.h>
#include <cuda_fp16.h>
#include <cuda_runtime.h>

#include <algorithm>
#include <bit>
#include <chrono>
#include <cmath>
#include <cstring>
#include <tuple>
#include <type_traits>

#include "block.h"
#include "tests/simulated_gpu/runtime/devices.h"
#include "tests/simulated_gpu/runtime/hardware.h"
#include "tests/simulated_gpu/runtime/streams.h"

// NOLINTBEGIN(bugprone-reserved-identifier): CUDA's own names
// A block's threads run on one thread of the host, one block after another.
#undef __shared__
#define __shared__ thread_local
#define __launch_bounds__(...)
#define threadIdx (::emulated_gpu::position->thread)
#define blockIdx (::emulated_gpu::position->block)
#define blockDim (::emulated_gpu::position->threads)
#define gridDim (::emulated_gpu::position->blocks)

namespace emulated_gpu {

/// kernel<<<grid, block, shared, stream>>>: run(kernel, arguments...) refuses what a GPU refuses.
class Launch {
 public:
  Launch(dim3 grid, dim3 block, std::size_t shared_bytes = 0, cudaStream_t stream = nullptr)
      : grid_(grid), block_(block), shared_bytes_(shared_bytes), stream_(stream) {}

  template <class Kernel, class... Given>
  void run(const Kernel& kernel, const Given&... given) const {
    constexpr unsigned kMostThreads = 1024, kMostBlocks = 65535;
    const auto empty = [](dim3 size) { return size.x == 0 || size.y == 0 || size.z == 0; };
    if (empty(grid_) || empty(block_) || grid_.y > kMostBlocks || grid_.z > kMostBlocks ||
        block_.x * block_.y * block_.z > kMostThreads ||
        shared_bytes_ > static_cast<std::size_t>(simulated_gpu::hardware.shared_bytes))
      return static_cast<void>(simulated_gpu::report(cudaErrorInvalidConfiguration));
    simulated_gpu::enqueue(stream_,
                           [=, *this] { run_grid(grid_, block_, shared_bytes_, [&] { kernel(given...); }); });
  }

 private:
  dim3 grid_, block_;
  std::size_t shared_bytes_;
  cudaStream_t stream_;
};

inline std::int64_t timer_ns() {
  return std::chrono::steady_clock::now().time_since_epoch() / std::chrono::nanoseconds(1);
}

template <class T>
std::uint64_t bits_of(T value) {
  static_assert(sizeof(T) <= sizeof(std::uint64_t));
  std::uint64_t bits = 0;
  std::memcpy(&bits, &value, sizeof value);
  return bits;
}
template <class T>
T value_of(std::uint64_t bits) {
  T value;
  std::memcpy(&value, &bits, sizeof value);
  return value;
}
inline unsigned lane() {
  return (threadIdx.x + blockDim.x * (threadIdx.y + blockDim.y * threadIdx.z)) % kWarp;
}
/// What the lane `from` brought.
template <class T>
T exchange(unsigned mask, T value, unsigned from) {
  return value_of<T>(meet_warp(mask, bits_of(value))[from % kWarp]);
}

}  // namespace emulated_gpu

// Threads that meet.
inline void __syncthreads() { emulated_gpu::meet_block(false); }
inline int __syncthreads_or(int mine) { return emulated_gpu::meet_block(mine != 0) ? 1 : 0; }
inline void __syncwarp(unsigned mask = ~0U) { emulated_gpu::meet_warp(mask, 0); }
inline void __threadfence() {}
/// Whoever asks may be told of itself alone: nothing promises that others run beside it.
inline unsigned __activemask() { return 1U << emulated_gpu::lane(); }
// Lanes exchange within segments of `width`.
template <class T>
T __shfl_sync(unsigned mask, T value, int from, int width = 32) {
  const unsigned last = static_cast<unsigned>(width) - 1;
  return emulated_gpu::exchange(mask, value,
                                (emulated_gpu::lane() & ~last) | (static_cast<unsigned>(from) & last));
}
template <class T>
T __shfl_xor_sync(unsigned mask, T value, int distance, int /*width*/ = 32) {
  return emulated_gpu::exchange(mask, value, emulated_gpu::lane() ^ static_cast<unsigned>(distance));
}
template <class T>
T __shfl_up_sync(unsigned mask, T value, unsigned distance) {
  const unsigned lane = emulated_gpu::lane();
  return emulated_gpu::exchange(mask, value, lane < distance ? lane : lane - distance);
}
inline unsigned __ballot_sync(unsigned mask, int mine) {
  const emulated_gpu::Brought& all = emulated_gpu::meet_warp(mask, mine != 0 ? 1 : 0);
  unsigned votes = 0;
  for (unsigned i = 0; i < all.size(); ++i) votes |= static_cast<unsigned>(all[i]) << i;
  return votes & mask;
}

// Atomic functions: nobody is beside the thread.
template <class T>
T atomicAdd(T* at, std::type_identity_t<T> value) {
  return std::exchange(*at, *at + value);
}
template <class T>
T atomicOr(T* at, std::type_identity_t<T> value) {
  return std::exchange(*at, *at | value);
}

// Numbers.
using std::isfinite;
using std::isnan;
template <class A, class B>
constexpr auto min(A a, B b) {
  using Both = std::common_type_t<A, B>;
  return std::min<Both>(a, b);
}
template <class A, class B>
constexpr auto max(A a, B b) {
  using Both = std::common_type_t<A, B>;
  return std::max<Both>(a, b);
}
inline float __expf(float x) { return std::exp(x); }
inline float __fdividef(float a, float b) { return a / b; }
inline float __fmul_rn(float a, float b) { return a * b; }
inline float __fadd_rn(float a, float b) { return a + b; }
inline float __fsqrt_rn(float x) { return std::sqrt(x); }
inline float rsqrtf(float x) { return 1 / std::sqrt(x); }
inline unsigned __umulhi(unsigned a, unsigned b) {
  return static_cast<unsigned>(static_cast<std::uint64_t>(a) * b >> 32);
}
inline int __popc(unsigned x) { return std::popcount(x); }
inline int __ffs(int x) { return __builtin_ffs(x); }
inline unsigned __float_as_uint(float x) { return std::bit_cast<unsigned>(x); }
inline float __uint_as_float(unsigned x) { return std::bit_cast<float>(x); }
/// Byte i of the result is byte `selector >> 4 i & 7` of b:a.
inline unsigned __byte_perm(unsigned a, unsigned b, unsigned selector) {
  const std::uint64_t both = static_cast<std::uint64_t>(b) << 32 | a;
  unsigned result = 0;
  for (unsigned i = 0; i < 4; ++i)
    result |= static_cast<unsigned>(both >> (selector >> (4 * i) & 7U) * 8 & 0xffU) << (8 * i);
  return result;
}

template <class Kernel>
cudaError_t cudaFuncSetAttribute(Kernel* /*kernel*/, cudaFuncAttribute /*attribute*/, int bytes) {
  return bytes <= simulated_gpu::hardware.shared_bytes ? cudaSuccess : cudaErrorInvalidValue;
}

// Loads that pass caches by.
template <class T>
T __ldcg(const T* from) {
  return *from;
}
template <class T>
T __ldcs(const T* from) {
  return *from;
}
// NOLINTEND(bugprone-reserved-identifier)
