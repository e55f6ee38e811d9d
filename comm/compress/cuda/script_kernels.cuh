// The fused kernels of a script's int8 and int4. python/lockstep/_run/compression/kernels.py compiles
// them with NVRTC, and encoding.py there defines their formats and computes the same bits.
// Sixteen threads take a block of 256 values, as in rotation.cuh. A row of a payload is the codes of a block
// and its scale. A block's residual is two rows of int8: that of the last finite step, and the next one.
#pragma once

#include <cuda_fp16.h>

#include "comm/compress/cuda/normalised.cuh"

namespace lockstep::comm::gpu::script {

inline constexpr int kBlock = kRows * kColumns;
inline constexpr int kAlignment = 64;    // pieces start at multiples of this
inline constexpr int kMostPieces = 128;  // the arguments of a kernel have at most 4 KB
inline constexpr int kInt8Levels = 127;

enum class Element : std::int64_t { f32, f16, bf16 };

/// A tensor within the flat values. Zeros follow it up to the next piece.
struct Piece {
  void* data;
  std::int64_t first, count;
};

/// The argument of all kernels. Each field has 8 bytes, so that Python packs it without padding.
struct Job {
  std::int64_t blocks, levels, rotates;
  std::uint16_t*
      squares;  ///< null without a running RMS; it and the next three are for the normalised format
  std::int64_t bits, received_bits, age;
  std::int8_t* payload;  ///< the result of encode, which is that of the values / `divisor`
  std::int64_t divisor;
  std::int8_t* residual;                ///< null without error feedback
  const std::int64_t *source, *target;  ///< the rows of a block's residual to read and to write: 0 or 1
  const std::int8_t* received;  ///< `copies` payloads to add up; without them, encode reads the pieces
  std::int64_t copies;
  Element element;
  std::int64_t piece_count;
  Piece pieces[kMostPieces];
};

__device__ __forceinline__ std::int64_t own_block() {
  return (static_cast<std::int64_t>(blockIdx.x) * blockDim.x + threadIdx.x) / kColumns;
}
__host__ __device__ constexpr std::int64_t code_bytes(std::int64_t levels) {
  return levels == kInt8Levels ? kBlock : kBlock / 2;
}
__host__ __device__ constexpr std::int64_t row_bytes(std::int64_t levels) { return code_bytes(levels) + 2; }

/// Calls visit(x[row], element) for this thread's values that are not padding.
template <class T, class Visit>
__device__ __forceinline__ void each_element(const Job& job, Column& x, Visit visit) {
  int at = 0;
#pragma unroll
  for (int width = kMostPieces / 2; width > 0; width /= 2)
    if (at + width < job.piece_count && job.pieces[at + width].first <= own_block() * kBlock) at += width;
#pragma unroll
  for (int start = 0; start < kBlock; start += kAlignment) {
    const std::int64_t first = own_block() * kBlock + start;
    while (at + 1 < job.piece_count && job.pieces[at + 1].first <= first) ++at;
    const Piece piece = job.pieces[at];
#pragma unroll
    for (int offset = 0; offset < kAlignment; offset += kColumns) {
      const std::int64_t i = first - piece.first + offset + own_column();
      if (i < piece.count) visit(x[(start + offset) / kColumns], static_cast<T*>(piece.data)[i]);
    }
  }
}

/// Rounds to the nearest bfloat16, and a tie to the even one.
__device__ __forceinline__ std::uint16_t bf16_bits(float x) {
  const auto bits = std::bit_cast<std::uint32_t>(x);
  return static_cast<std::uint16_t>((is_nonfinite(x) ? bits : bits + 0x7fffu + (bits >> 16 & 1u)) >> 16);
}

__device__ __forceinline__ void load_values(const Job& job, Column& x) {
  if (job.element == Element::f32) return each_element<float>(job, x, [](float& to, float v) { to = v; });
  if (job.element == Element::f16)
    return each_element<__half>(job, x, [](float& to, __half v) { to = __half2float(v); });
  each_element<std::uint16_t>(job, x, [](float& to, std::uint16_t v) { to = scale_value(v); });
}

__device__ __forceinline__ void store_values(const Job& job, Column& x) {
  if (job.element == Element::f32) return each_element<float>(job, x, [](float v, float& to) { to = v; });
  if (job.element == Element::f16)
    return each_element<__half>(job, x, [](float v, __half& to) { to = __float2half_rn(v); });
  each_element<std::uint16_t>(job, x, [](float v, std::uint16_t& to) { to = bf16_bits(v); });
}

/// x += the decoded row. A byte of int4 is one code plus 16 times another.
__device__ __forceinline__ void add_row(const std::int8_t* bytes, std::int64_t levels, Column& x) {
  const float step = scale_value(*reinterpret_cast<const std::uint16_t*>(bytes + code_bytes(levels)));
  const std::int8_t* const codes = bytes + own_column();
  if (levels == kInt8Levels) {
#pragma unroll
    for (int row = 0; row < kRows; ++row) x[row] += static_cast<float>(codes[row * kColumns]) * step;
    return;
  }
#pragma unroll
  for (int row = 0; row < kRows / 2; ++row) {
    const int both = codes[row * kColumns], upper = (both + 8) >> 4;
    x[row] += static_cast<float>(both - 16 * upper) * step;
    x[row + kRows / 2] += static_cast<float>(upper) * step;
  }
}

__device__ __forceinline__ void add_received(const Job& job, Column& x) {
  for (std::int64_t copy = 0; copy < job.copies; ++copy)
    add_row(job.received + (copy * job.blocks + own_block()) * row_bytes(job.levels), job.levels, x);
}

/// Encodes x / divisor as a row, and leaves the error in x: x -= divisor * decoded.
__device__ __forceinline__ void take_row(Column& x, float divisor, std::int64_t levels, std::int8_t* bytes) {
  const float factor = 1.0f / divisor, extent = largest(x) * factor;
  const std::uint16_t scale =
      is_nonfinite(extent) ? kInfiniteScale : scale_for(extent, static_cast<std::int32_t>(levels));
  const float step = scale_value(scale), inverse = inverse_of(step);
  std::int32_t q[kRows];
#pragma unroll
  for (int row = 0; row < kRows; ++row) {
    q[row] = scale == kInfiniteScale ? 0 : nearest_code(x[row] * factor * inverse);
    x[row] -= static_cast<float>(q[row]) * step * divisor;
  }
  if (own_column() == 0) *reinterpret_cast<std::uint16_t*>(bytes + code_bytes(levels)) = scale;
  std::int8_t* const codes = bytes + own_column();
#pragma unroll
  for (int row = 0; row < kRows / 2; ++row) {
    const std::int32_t lower = q[row], upper = q[row + kRows / 2];
    codes[row * kColumns] = static_cast<std::int8_t>(levels == kInt8Levels ? lower : lower + 16 * upper);
    if (levels == kInt8Levels) codes[row * kColumns + kBlock / 2] = static_cast<std::int8_t>(upper);
  }
}

__device__ __forceinline__ std::int8_t* residual_row(const Job& job, std::int64_t which) {
  return job.residual + (2 * own_block() + which) * row_bytes(kInt8Levels);
}

/// Encodes the rotated pieces or the sum of the received payloads, with error feedback.
extern "C" __global__ void lockstep_encode(const __grid_constant__ Job job) {
  if (own_block() >= job.blocks) return;  // the other half of the warp does not wait for finished threads
  Column x{};
  if (job.copies == 0) load_values(job, x);
  if (job.copies == 0 && job.rotates != 0) rotate(x, own_column());
  add_received(job, x);
  if (job.residual != nullptr) add_row(residual_row(job, *job.source), kInt8Levels, x);
  take_row(x, static_cast<float>(job.divisor), job.levels, job.payload + own_block() * row_bytes(job.levels));
  if (job.residual != nullptr) take_row(x, 1, kInt8Levels, residual_row(job, *job.target));
}

/// Writes the sum of the received payloads, rotated back, into the pieces.
extern "C" __global__ void lockstep_decode(const __grid_constant__ Job job) {
  if (own_block() >= job.blocks) return;
  Column x{};
  add_received(job, x);
  if (job.rotates != 0) rotate_back(x, own_column());
#pragma unroll
  for (float& each : x) each += 0.0f;  // turns -0 into the +0 of the PyTorch operations
  store_values(job, x);
}

__device__ __forceinline__ std::uint16_t* own_squares(const Job& job) {
  return job.squares == nullptr ? nullptr : job.squares + own_block() * kBlock;
}

/// x = the sum of the received payloads of the normalised format, or else the pieces.
__device__ __forceinline__ void load_normalised(const Job& job, Squares& squares, Column& x) {
  load_squares(own_squares(job), squares);
  if (job.copies == 0) load_values(job, x);
  const auto bits = static_cast<int>(job.received_bits);
  for (std::int64_t copy = 0; copy < job.copies; ++copy) {
    const auto* const row = reinterpret_cast<const std::uint16_t*>(job.received) +
                            (copy * job.blocks + own_block()) * (kColumns * bits + 1);
    decode_column(row, row[kColumns * bits], bits, squares, true, x);
  }
}

extern "C" __global__ void lockstep_encode_normalised(const __grid_constant__ Job job) {
  if (own_block() >= job.blocks) return;
  Column x{};
  Squares squares;
  load_normalised(job, squares, x);
#pragma unroll
  for (float& each : x) each *= 1.0f / static_cast<float>(job.divisor);
  auto* const row = reinterpret_cast<std::uint16_t*>(job.payload) + own_block() * (kColumns * job.bits + 1);
  const std::uint16_t scale = encode_column(x, squares, static_cast<int>(job.bits), row);
  if (own_column() == 0) row[kColumns * job.bits] = scale;
}

/// Also updates the mean squares.
extern "C" __global__ void lockstep_decode_normalised(const __grid_constant__ Job job) {
  if (own_block() >= job.blocks) return;
  Column x{};
  Squares squares;
  load_normalised(job, squares, x);
  update_column(x, squares, static_cast<std::int32_t>(job.age), own_squares(job));
  store_values(job, x);
}

}  // namespace lockstep::comm::gpu::script
