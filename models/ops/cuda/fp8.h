// Quantises bf16 matrices to fp8 GEMM operands. cuBLASLt needs the reduction dimension innermost in both fp8
// operands, so a matrix may be needed as it is, transposed, or both. One pass writes all of these.
#pragma once

#include "models/ops/cuda/product.h"
#include "models/ops/cuda/rowwise.h"

namespace lockstep::models::cuda {

/// A per-tensor scale in GPU memory. cuBLASLt reads the inverse and requires it to be 16-byte aligned.
struct alignas(16) Fp8Scale {
  float inverse;  ///< 1 / scale
  float scale;    ///< stored = value * scale
};

/// Infinite numbers become NaN.
struct Fp8Copy {
  const void* x;  ///< bf16
  Rows rows;      ///< of x; both sizes are multiples of 16
  /// Applied to x first. If `seen` is set, x is the gradient of the activation's output and `seen` is the
  /// tensor saved for backward (see reads_input()); x is then multiplied by the derivative.
  Epilogue activation = {};
  const void* seen = nullptr;
  Fp8 format = Fp8::none;
  /// Output: a power of two, so that scaling is exact, chosen from the maximum of 8 to 64 rows sampled across
  /// x. The headroom above that maximum is 14x in E4M3 and 3,500x in E5M2; larger values saturate. Depends
  /// only on x, so steps are bitwise reproducible.
  Fp8Scale* scale = nullptr;
  void* same = nullptr;          ///< [rows, width], or null
  void* transposed = nullptr;    ///< [width, rows], or null
  float* column_sums = nullptr;  ///< by tiles of rows, [fp8_tiles(rows), width], or null
};
void to_fp8(const Fp8Copy& copy, const On& on);
/// Converts two matrices of the same format with shared kernel launches.
void to_fp8(const Fp8Copy& one, const Fp8Copy& other, const On& on);

[[nodiscard]] std::int64_t fp8_tiles(const Rows& rows);

/// Transposes a byte matrix with row stride `step` to [width, rows].
void transpose_fp8(const void* x, std::int64_t step, const Rows& rows, void* transposed, const On& on);

/// The gradient of the logits may be E5M2 (has_fp8_gradient()). It reuses the bf16 buffer: each row's bytes
/// are at the start of that row, and the dequantisation scale follows the bytes of the first row.
[[nodiscard]] inline float* scale_of_logits(void* gradient, std::int64_t row_step) {
  return reinterpret_cast<float*>(static_cast<std::byte*>(gradient) + row_step);
}

/// Whether the device supports fp8 GEMMs (compute capability 8.9 or higher).
[[nodiscard]] bool has_fp8(Device device);

}  // namespace lockstep::models::cuda
