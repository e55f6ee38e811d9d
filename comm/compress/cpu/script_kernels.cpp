#include "comm/compress/cpu/script_kernels.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <span>

#include "comm/compress/cpu/casts.h"
#include "comm/compress/cpu/hadamard.h"
#include "comm/compress/cpu/inline.h"
#include "comm/compress/cpu/normalised_blocks.h"
#include "core/cpu_dispatch.h"

namespace lockstep::comm::script {
namespace {

/// The values of so many blocks pass through all stages while they are in the first-level cache.
constexpr std::int64_t kCachedBlocks = 8, kCachedValues = kCachedBlocks * kBlock;
constexpr std::int64_t kWordsPerBit = kBlock / 16;  ///< in a normalised row

/// Some consecutive blocks of a job, as floats.
struct CachedBlocks {
  std::int64_t first = 0, blocks = 0;
  float* values = nullptr;

  [[nodiscard]] std::int64_t count() const { return blocks * kBlock; }
};

template <class Visit>
void for_cached_blocks(const Job& job, const Visit& visit) {
  alignas(64) float values[kCachedValues];
  for (std::int64_t first = 0; first < job.blocks; first += kCachedBlocks) {
    std::ranges::fill(values, 0.0F);
    visit(CachedBlocks{first, std::min(kCachedBlocks, job.blocks - first), values});
  }
}

/// Calls visit(elements, values, count) for each part of a piece that the blocks have.
template <class Visit>
void for_parts_of_pieces(const Job& job, const CachedBlocks& cached, const Visit& visit) {
  const std::span pieces(job.pieces, static_cast<std::size_t>(job.piece_count));
  const std::int64_t begin = cached.first * kBlock, end = begin + cached.count();
  const std::int64_t width = job.element == Element::f32 ? 4 : 2;
  const auto ends_before = [&](const Piece& piece) { return piece.first + piece.count <= begin; };
  for (auto piece = std::ranges::partition_point(pieces, ends_before);
       piece != pieces.end() && piece->first < end; ++piece) {
    const std::int64_t from = std::max(piece->first, begin), to = std::min(piece->first + piece->count, end);
    if (from < to)
      visit(static_cast<std::byte*>(piece->data) + (from - piece->first) * width,
            cached.values + (from - begin), to - from);
  }
}

const ElementLoops& half_loops(const Job& job) {
  return job.element == Element::f16 ? fp16_loops : bf16_loops;
}

void load_pieces(const Job& job, const CachedBlocks& cached) {
  for_parts_of_pieces(job, cached, [&](const void* elements, float* values, std::int64_t count) {
    if (job.element == Element::f32)
      std::copy_n(static_cast<const float*>(elements), count, values);
    else
      half_loops(job).decode(elements, count, values, false);
  });
}

void store_pieces(const Job& job, const CachedBlocks& cached) {
  for_parts_of_pieces(job, cached, [&](void* elements, const float* values, std::int64_t count) {
    if (job.element == Element::f32)
      std::copy_n(values, count, static_cast<float*>(elements));
    else
      half_loops(job).encode(values, count, elements, 0, 0);
  });
}

// ---- int8 and int4

/// x += the decoded row.
LOCKSTEP_INLINE void add_row(const std::int8_t* row, std::int64_t levels, float* x) {
  std::uint16_t scale = 0;
  std::memcpy(&scale, row + code_bytes(levels), sizeof scale);
  const float step = scale_value(scale);
  if (levels == kInt8Levels) {
    LOCKSTEP_IVDEP
    for (int i = 0; i < kBlock; ++i) x[i] += static_cast<float>(row[i]) * step;
    return;
  }
  LOCKSTEP_IVDEP
  for (int i = 0; i < kBlock / 2; ++i) {
    const int upper = (row[i] + 8) >> 4;
    x[i] += static_cast<float>(row[i] - 16 * upper) * step;
    x[i + kBlock / 2] += static_cast<float>(upper) * step;
  }
}

/// Encodes x / divisor as a row, and leaves the error in x: x -= divisor * decoded.
LOCKSTEP_INLINE void take_row(float* x, float divisor, std::int64_t levels, std::int8_t* row) {
  const float factor = 1.0F / divisor, extent = largest_in_block(x) * factor;
  const std::uint16_t scale =
      is_nonfinite(extent) ? kInfiniteScale : scale_for(extent, static_cast<std::int32_t>(levels));
  const float step = scale_value(scale), inverse = inverse_of(step);
  const std::int32_t mask = scale == kInfiniteScale ? 0 : -1;
  alignas(64) std::int32_t codes[kBlock];
  for (int i = 0; i < kBlock; ++i) {
    codes[i] = nearest_code(x[i] * factor * inverse) & mask;
    x[i] -= static_cast<float>(codes[i]) * step * divisor;
  }
  std::memcpy(row + code_bytes(levels), &scale, sizeof scale);
  if (levels == kInt8Levels)
    for (int i = 0; i < kBlock; ++i) row[i] = static_cast<std::int8_t>(codes[i]);
  else
    for (int i = 0; i < kBlock / 2; ++i)
      row[i] = static_cast<std::int8_t>(codes[i] + 16 * codes[i + kBlock / 2]);
}

LOCKSTEP_INLINE void add_received_rows(const Job& job, std::int64_t block, float* x) {
  for (std::int64_t copy = 0; copy < job.copies; ++copy)
    add_row(job.received + (copy * job.blocks + block) * row_bytes(job.levels), job.levels, x);
}

LOCKSTEP_HOT_LOOP void encode_rows(const Job& job, const CachedBlocks& cached) {
  for (std::int64_t block = cached.first; block < cached.first + cached.blocks; ++block) {
    float* const x = cached.values + (block - cached.first) * kBlock;
    if (job.copies == 0 && job.rotates != 0) rotate(x, x);
    add_received_rows(job, block, x);
    if (job.residual != nullptr) add_row(residual_row(job, block, *job.source), kInt8Levels, x);
    take_row(x, static_cast<float>(job.divisor), job.levels, job.payload + block * row_bytes(job.levels));
    if (job.residual != nullptr) take_row(x, 1, kInt8Levels, residual_row(job, block, *job.target));
  }
}

LOCKSTEP_HOT_LOOP void decode_rows(const Job& job, const CachedBlocks& cached) {
  for (std::int64_t block = cached.first; block < cached.first + cached.blocks; ++block) {
    float* const x = cached.values + (block - cached.first) * kBlock;
    add_received_rows(job, block, x);
    if (job.rotates != 0) rotate_back(x, x);
    for (int i = 0; i < kBlock; ++i) x[i] += 0.0F;  // turns -0 into +0
  }
}

// ---- the normalised format

/// The mean squares of blocks without a running RMS.
constexpr auto kUnitSquares = [] {
  std::array<std::uint16_t, kCachedValues> squares{};
  squares.fill(kUnitScale);
  return squares;
}();

/// Normalised blocks with their words and their scales apart, as the loops of normalised_blocks.h need them.
class UnpackedRows {
 public:
  UnpackedRows(const Job& job, const CachedBlocks& cached, std::int64_t bits)
      : first_(cached.first),
        rows_(cached.blocks),
        bits_(bits),
        squares_(job.squares == nullptr ? kUnitSquares.data() : job.squares + cached.first * kBlock) {}

  [[nodiscard]] NormalisedBlocks blocks() { return {scales_, words_, static_cast<int>(bits_), squares_}; }
  [[nodiscard]] std::int64_t row_size() const { return 2 * (row_words() + 1); }

  void read(const std::int8_t* payload) {
    for (std::int64_t row = 0; row < rows_; ++row) {
      const std::int8_t* const bytes = payload + (first_ + row) * row_size();
      std::memcpy(words_ + row * row_words(), bytes, static_cast<std::size_t>(2 * row_words()));
      std::memcpy(scales_ + row, bytes + 2 * row_words(), 2);
    }
  }
  void write(std::int8_t* payload) const {
    for (std::int64_t row = 0; row < rows_; ++row) {
      std::int8_t* const bytes = payload + (first_ + row) * row_size();
      std::memcpy(bytes, words_ + row * row_words(), static_cast<std::size_t>(2 * row_words()));
      std::memcpy(bytes + 2 * row_words(), scales_ + row, 2);
    }
  }

 private:
  [[nodiscard]] std::int64_t row_words() const { return kWordsPerBit * bits_; }

  std::int64_t first_, rows_, bits_;
  const std::uint16_t* squares_;
  alignas(64) std::uint16_t words_[kCachedBlocks * kWordsPerBit * kFillBits];
  std::uint16_t scales_[kCachedBlocks];
};

void add_received_blocks(const Job& job, const CachedBlocks& cached) {
  UnpackedRows rows(job, cached, job.received_bits);
  for (std::int64_t copy = 0; copy < job.copies; ++copy) {
    rows.read(job.received + copy * job.blocks * rows.row_size());
    decode_normalised(rows.blocks(), cached.values, cached.count(), Codec::Into::add);
  }
}

LOCKSTEP_HOT_LOOP void scale_values(const CachedBlocks& cached, float factor) {
  for (float& each : std::span(cached.values, static_cast<std::size_t>(cached.count()))) each *= factor;
}

void encode_blocks(const Job& job, const CachedBlocks& cached) {
  add_received_blocks(job, cached);
  if (job.divisor != 1) vectorised<scale_values>(cached, 1.0F / static_cast<float>(job.divisor));
  UnpackedRows rows(job, cached, job.bits);
  encode_normalised(cached.values, cached.count(), rows.blocks());
  rows.write(job.payload);
}

void decode_blocks(const Job& job, const CachedBlocks& cached) {
  add_received_blocks(job, cached);
  if (job.squares == nullptr) return;
  std::uint16_t before[kCachedValues];
  update_squares(cached.values, cached.count(), job.squares + cached.first * kBlock, before,
                 static_cast<std::int32_t>(job.age));
}

}  // namespace

void encode_on_host(const Job& job) {
  for_cached_blocks(job, [&](const CachedBlocks& cached) {
    if (job.copies == 0) load_pieces(job, cached);
    if (job.bits != 0)
      encode_blocks(job, cached);
    else
      vectorised<encode_rows>(job, cached);
  });
}

void decode_on_host(const Job& job) {
  for_cached_blocks(job, [&](const CachedBlocks& cached) {
    if (job.bits != 0)
      decode_blocks(job, cached);
    else
      vectorised<decode_rows>(job, cached);
    store_pieces(job, cached);
  });
}

}  // namespace lockstep::comm::script
