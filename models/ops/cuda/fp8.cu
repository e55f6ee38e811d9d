#include "models/ops/cuda/fp8.h"

#include "core/cuda/element.cuh"
#include "models/ops/cuda/fp8_word.cuh"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;
using Elements = Pack<__nv_bfloat16>;

constexpr int kTileRows = 128, kTileColumns = 64;
constexpr int kRows = 4;                   // of a thread, whose bytes of a column make a word
constexpr int kPacks = kTileColumns / 8;   // packs of 8 columns in a tile
constexpr int kWords = kTileRows / kRows;  // of a column in a tile
constexpr int kWordStep = kWords + 4;      // so that a warp's words fall into all banks
constexpr int kWarps = kWords * kPacks / 32;
static_assert(kWords * kPacks == kBlockThreads);

constexpr int kScaleThreads = 1024;
constexpr int kLeastRows = 8, kMostRows = 64;  // that are sampled
constexpr int kSampled = 1 << 15;  // numbers: four packs a thread, whose loads are on their way together

/// One matrix, or two of which the first has the first tiles.
struct Pair {
  Fp8Copy one, other;
  unsigned tiles;
  __device__ __forceinline__ Fp8Copy at(bool second) const { return second ? other : one; }
};

/// What x stands for: its activation, or with `seen` the gradient before it.
__device__ __forceinline__ void join_activation(const Fp8Copy& copy, std::int64_t at, float (&x)[8]) {
  if (copy.activation.activation == Activation::none) return;
  if (copy.seen == nullptr) {
#pragma unroll
    for (int k = 0; k < 8; ++k) x[k] = activated_for<__nv_bfloat16>(x[k], copy.activation);
    return;
  }
  const auto seen = Elements::load(static_cast<const __nv_bfloat16*>(copy.seen) + at);
#pragma unroll
  for (int k = 0; k < 8; ++k) x[k] *= slope_for<__nv_bfloat16>(to_float(seen.values[k]), copy.activation);
}
__device__ __forceinline__ void load_numbers(const Fp8Copy& copy, std::int64_t at, float (&x)[8]) {
  const auto given = Elements::load(static_cast<const __nv_bfloat16*>(copy.x) + at);
#pragma unroll
  for (int k = 0; k < 8; ++k) x[k] = to_float(given.values[k]);
  join_activation(copy, at, x);
}

/// The largest number of a pack without its sign, as bits: those sort like the numbers.
__device__ __forceinline__ std::uint32_t most_of(const Fp8Copy& copy, std::int64_t at) {
  float x[8];
  load_numbers(copy, at, x);
  std::uint32_t most = 0;
#pragma unroll
  for (int k = 0; k < 8; ++k) most = max(most, __float_as_uint(fabsf(x[k])));
  return most;
}
/// The largest over a block, in every thread.
__device__ __forceinline__ std::uint32_t block_most(std::uint32_t most) {
  __shared__ std::uint32_t room[32];
  most = lockstep::cuda::warp_maximum(most);
  if (threadIdx.x % 32 == 0) room[threadIdx.x / 32] = most;
  __syncthreads();
  most = lockstep::cuda::warp_maximum(room[threadIdx.x % 32]);
  __syncthreads();
  return most;
}

/// A block for each matrix.
__global__ void __launch_bounds__(kScaleThreads) scale_kernel(Pair pair) {
  const Fp8Copy copy = pair.at(blockIdx.x == 1);
  const int rows = static_cast<int>(copy.rows.count);
  const int packs = static_cast<int>(copy.rows.width / Elements::kCount);
  const int wanted = min(max(kSampled / static_cast<int>(copy.rows.width), kLeastRows), kMostRows);
  const int sampled = min(rows, wanted);
  const int step = (rows + sampled - 1) / sampled | 1;  // odd: at different places of a sequence
  const std::int64_t all = static_cast<std::int64_t>(rows) * packs;
  std::uint32_t most = 0;
#pragma unroll 4
  for (int i = threadIdx.x; i < sampled * packs; i += kScaleThreads) {
    const std::int64_t row = i / packs * step % rows;
    most = max(most, most_of(copy, (row * packs + i % packs) * Elements::kCount));
  }
  most = block_most(most);
  // The gradients of rows that do not count are zero: if the sample has no others, the first other row tells.
  for (std::int64_t i = threadIdx.x; most == 0 && i - threadIdx.x < all; i += kScaleThreads)
    most = block_most(i < all ? most_of(copy, i * Elements::kCount) : 0);
  if (threadIdx.x != 0) return;
  constexpr int kMostShift = 100;                         // of numbers that are nearly zero
  const int exponent = copy.format == Fp8::e4m3 ? 4 : 3;  // of the largest sampled number, as stored
  const float largest = __uint_as_float(most);
  const int shift = isfinite(largest) && largest > 0 ? exponent - ilogbf(largest) : 0;
  const int bounded = min(max(shift, -kMostShift), kMostShift);
  *copy.scale = {.inverse = ldexpf(1.0F, -bounded), .scale = ldexpf(1.0F, bounded)};
}

/// Times zero: an infinite number must not pass as a large one.
template <__nv_fp8_interpretation_t kFormat>
__device__ __forceinline__ std::uint32_t scaled_word(const float* x, float factor) {
  float scaled[4];
#pragma unroll
  for (int i = 0; i < 4; ++i) scaled[i] = fmaf(x[i], 0.0F, x[i] * factor);
  return fp8_word<kFormat>(scaled);
}

/// Bytes i of four rows to word i.
__device__ __forceinline__ void transpose(const std::uint32_t (&rows)[4], std::uint32_t (&columns)[4]) {
  const std::uint32_t a = __byte_perm(rows[0], rows[1], 0x5140), b = __byte_perm(rows[2], rows[3], 0x5140);
  const std::uint32_t c = __byte_perm(rows[0], rows[1], 0x7362), d = __byte_perm(rows[2], rows[3], 0x7362);
  columns[0] = __byte_perm(a, b, 0x5410);
  columns[1] = __byte_perm(a, b, 0x7632);
  columns[2] = __byte_perm(c, d, 0x5410);
  columns[3] = __byte_perm(c, d, 0x7632);
}

/// Sums of a tile's columns: over a thread's rows, a warp's, then all, in a fixed order.
__device__ __forceinline__ void store_sums(float (&sums)[8], float* to, std::int64_t columns_left) {
  __shared__ float room[kWarps][kTileColumns];
#pragma unroll
  for (int k = 0; k < 8; ++k) {
    sums[k] += __shfl_xor_sync(0xffffffffU, sums[k], 8);
    sums[k] += __shfl_xor_sync(0xffffffffU, sums[k], 16);
  }
  if (threadIdx.x % 32 < kPacks)
#pragma unroll
    for (int k = 0; k < 8; ++k) room[threadIdx.x / 32][threadIdx.x % 32 * 8 + k] = sums[k];
  __syncthreads();
  const int column = static_cast<int>(threadIdx.x);
  if (column >= kTileColumns || column >= columns_left) return;
  float total = 0;
  for (int warp = 0; warp < kWarps; ++warp) total += room[warp][column];
  to[column] = total;
}

/// A thread's four rows of eight columns, in fp8.
struct Block {
  std::uint32_t low[kRows], high[kRows];  ///< columns 0 to 3 and 4 to 7 of each row
};

/// Loads and rounds them, stores them as they lie where that is wanted, and adds them to `sums`.
template <__nv_fp8_interpretation_t kFormat>
__device__ __forceinline__ Block load_block(const Fp8Copy& copy, std::int64_t first, float (&sums)[8]) {
  const float factor = copy.scale->scale;
  Block block;
#pragma unroll
  for (int i = 0; i < kRows; ++i) {
    const std::int64_t at = first + i * copy.rows.width;
    float x[8];
    load_numbers(copy, at, x);
#pragma unroll
    for (int k = 0; k < 8; ++k) sums[k] += x[k];
    block.low[i] = scaled_word<kFormat>(x, factor);
    block.high[i] = scaled_word<kFormat>(x + 4, factor);
    if (copy.same != nullptr)
      *reinterpret_cast<uint2*>(static_cast<std::byte*>(copy.same) + at) =
          make_uint2(block.low[i], block.high[i]);
  }
  return block;
}

/// What is left of a matrix from a tile's first row and column on.
struct Left {
  std::int64_t rows, columns;
};

/// Turns a tile by way of shared memory: a thread has a word of four rows for each of kEach columns. Column
/// kEach p + k lies in line 8 k + p, so that no bank is asked twice.
template <int kEach>
__device__ __forceinline__ void store_transposed(const std::uint32_t (&columns)[kEach / 4][4], std::byte* to,
                                                 std::int64_t rows, const Left& left) {
  __shared__ __align__(16) std::uint32_t tile[kEach * kPacks][kWordStep];
#pragma unroll
  for (int k = 0; k < kEach; ++k)
    tile[k * kPacks + threadIdx.x % kPacks][threadIdx.x / kPacks] = columns[k / 4][k % 4];
  __syncthreads();
  const int part = static_cast<int>(threadIdx.x) % 8;  // 16 rows
  const int first_of_part = part * 16;
#pragma unroll
  for (int column = static_cast<int>(threadIdx.x) / 8; column < kEach * kPacks; column += kBlockThreads / 8) {
    if (column >= left.columns || first_of_part >= left.rows) continue;
    *reinterpret_cast<uint4*>(to + column * rows + first_of_part) =
        *reinterpret_cast<const uint4*>(&tile[column % kEach * kPacks + column / kEach][part * 4]);
  }
}

/// A tile of 128 rows and 64 columns: thread t has rows 4 (t / 8) to 4 (t / 8) + 3 of pack t % 8.
template <__nv_fp8_interpretation_t kFormat>
__global__ void __launch_bounds__(kBlockThreads) fp8_kernel(Pair pair) {
  const bool second = blockIdx.x >= pair.tiles;
  const Fp8Copy copy = pair.at(second);
  const unsigned tile = blockIdx.x - (second ? pair.tiles : 0);
  const std::int64_t rows = copy.rows.count, width = copy.rows.width;
  const auto across = static_cast<unsigned>((width + kTileColumns - 1) / kTileColumns);
  const std::int64_t first_row = static_cast<std::int64_t>(tile / across) * kTileRows;
  const std::int64_t first_column = static_cast<std::int64_t>(tile % across) * kTileColumns;
  const std::int64_t row = first_row + std::int64_t{threadIdx.x / kPacks} * kRows;
  const std::int64_t column = first_column + std::int64_t{threadIdx.x % kPacks} * 8;
  Block block = {};
  float sums[8] = {};
  if (column < width && row < rows) block = load_block<kFormat>(copy, row * width + column, sums);
  if (copy.transposed != nullptr) {
    std::uint32_t columns[2][4];
    transpose(block.low, columns[0]);
    transpose(block.high, columns[1]);
    store_transposed<8>(columns, static_cast<std::byte*>(copy.transposed) + first_column * rows + first_row,
                        rows, {rows - first_row, width - first_column});
  }
  if (copy.column_sums != nullptr)
    store_sums(sums, copy.column_sums + tile / across * width + first_column, width - first_column);
}

/// A tile of 128 rows and 128 columns, of which a thread has 4 and 16.
__global__ void __launch_bounds__(kBlockThreads)
    transpose_kernel(const std::byte* x, std::int64_t step, Rows rows, std::byte* transposed) {
  constexpr int kEach = 16;
  const std::int64_t first_row = static_cast<std::int64_t>(blockIdx.y) * kTileRows;
  const std::int64_t first_column = static_cast<std::int64_t>(blockIdx.x) * kEach * kPacks;
  const std::int64_t row = first_row + std::int64_t{threadIdx.x / kPacks} * kRows;
  const std::int64_t column = first_column + std::int64_t{threadIdx.x % kPacks} * kEach;
  uint4 given[kRows] = {};
  if (column < rows.width && row < rows.count)
#pragma unroll
    for (int i = 0; i < kRows; ++i) given[i] = *reinterpret_cast<const uint4*>(x + (row + i) * step + column);
  std::uint32_t columns[4][4];
  transpose({given[0].x, given[1].x, given[2].x, given[3].x}, columns[0]);
  transpose({given[0].y, given[1].y, given[2].y, given[3].y}, columns[1]);
  transpose({given[0].z, given[1].z, given[2].z, given[3].z}, columns[2]);
  transpose({given[0].w, given[1].w, given[2].w, given[3].w}, columns[3]);
  store_transposed<kEach>(columns, transposed + first_column * rows.count + first_row, rows.count,
                          {rows.count - first_row, rows.width - first_column});
}

unsigned tiles_of(const Rows& rows) {
  return static_cast<unsigned>(fp8_tiles(rows) * ((rows.width + kTileColumns - 1) / kTileColumns));
}

void launch(const Pair& pair, unsigned matrices, const On& on) {
  scale_kernel<<<matrices, kScaleThreads, 0, on.stream>>>(pair);
  const unsigned tiles = pair.tiles + (matrices == 1 ? 0 : tiles_of(pair.other.rows));
  if (pair.one.format == Fp8::e4m3) {
    fp8_kernel<__NV_E4M3><<<tiles, kBlockThreads, 0, on.stream>>>(pair);
  } else {
    fp8_kernel<__NV_E5M2><<<tiles, kBlockThreads, 0, on.stream>>>(pair);
  }
  check_launch("to_fp8");
}

}  // namespace

bool has_fp8(Device device) { return lockstep::cuda::compute_capability(device) >= 89; }

std::int64_t fp8_tiles(const Rows& rows) { return (rows.count + kTileRows - 1) / kTileRows; }

void to_fp8(const Fp8Copy& copy, const On& on) { launch({copy, copy, tiles_of(copy.rows)}, 1, on); }
void to_fp8(const Fp8Copy& one, const Fp8Copy& other, const On& on) {
  launch({one, other, tiles_of(one.rows)}, 2, on);
}

void transpose_fp8(const void* x, std::int64_t step, const Rows& rows, void* transposed, const On& on) {
  constexpr std::int64_t kColumns = 128;
  const dim3 grid(static_cast<unsigned>((rows.width + kColumns - 1) / kColumns),
                  static_cast<unsigned>(fp8_tiles(rows)));
  transpose_kernel<<<grid, kBlockThreads, 0, on.stream>>>(static_cast<const std::byte*>(x), step, rows,
                                                          static_cast<std::byte*>(transposed));
  check_launch("transpose_fp8");
}

}  // namespace lockstep::models::cuda
