// The fused kernels of a script's integer formats, for GPUs. script_job.h defines their argument, and
// python/lockstep/_run/compression/gpu_kernels.py compiles them with NVRTC. Sixteen threads take a block of
// 256 values, as in rotation.cuh.
#pragma once

#include <cuda_fp16.h>

#include "comm/compress/cuda/normalised.cuh"
#include "comm/compress/script_job.h"

namespace lockstep::comm::gpu::script {

using comm::script::code_bytes, comm::script::residual_row, comm::script::row_bytes;
using comm::script::Element, comm::script::Job, comm::script::Piece;
using comm::script::kAlignment, comm::script::kBlock, comm::script::kInt8Levels, comm::script::kMostPieces;
static_assert(kBlock == kRows * kColumns);

__device__ __forceinline__ std::int64_t own_block() {
  return (static_cast<std::int64_t>(blockIdx.x) * blockDim.x + threadIdx.x) / kColumns;
}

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

/// x += the decoded row.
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

/// Encodes the rotated pieces or the sum of the received payloads, with error feedback.
extern "C" __global__ void lockstep_encode(const __grid_constant__ Job job) {
  if (own_block() >= job.blocks) return;  // the other half of the warp does not wait for finished threads
  Column x{};
  if (job.copies == 0) load_values(job, x);
  if (job.copies == 0 && job.rotates != 0) rotate(x, own_column());
  add_received(job, x);
  if (job.residual != nullptr) add_row(residual_row(job, own_block(), *job.source), kInt8Levels, x);
  take_row(x, static_cast<float>(job.divisor), job.levels, job.payload + own_block() * row_bytes(job.levels));
  if (job.residual != nullptr) take_row(x, 1, kInt8Levels, residual_row(job, own_block(), *job.target));
}

/// Writes the sum of the received payloads, rotated back, into the pieces.
extern "C" __global__ void lockstep_decode(const __grid_constant__ Job job) {
  if (own_block() >= job.blocks) return;
  Column x{};
  add_received(job, x);
  if (job.rotates != 0) rotate_back(x, own_column());
#pragma unroll
  for (float& each : x) each += 0.0f;  // turns -0 into +0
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
