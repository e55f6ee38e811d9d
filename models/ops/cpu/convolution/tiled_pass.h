// The passes of a tiled convolution: cache blocking and threads. Every sum has an order that depends on the
// shapes alone, so results are bitwise independent of the number of threads.
#pragma once

#include <vector>

#include "models/ops/cpu/convolution/filter_transforms.h"
#include "models/ops/cpu/convolution/tile_transforms.h"

namespace lockstep::models::cpu {

/// The forward pass or the input gradient.
///
/// A small weight is transformed once, and each thread takes blocks of tiles. A large one would not stay in
/// the cache: the threads then share one block of tiles, and each transforms the filter blocks that it needs
/// just before it multiplies by them.
class TiledPass {
 public:
  TiledPass(Tiling tiling, int threads);
  [[nodiscard]] std::int64_t scratch_floats() const { return shared_floats_ + threads_ * thread_floats_; }
  void run(const float* source, const float* weight, const TileWriter& result, float* scratch) const;

 private:
  struct Call;
  void split_tiles(const Call& call) const;
  void split_channels(const Call& call) const;
  /// The operands of one multiplication: up to `depth_` panels of one source phase, for one result panel.
  struct Chunk {
    FilterBlock first;
    std::int64_t source = 0;  ///< its first panel, counted over all phases
    std::int64_t channels = 0;
  };
  [[nodiscard]] Chunk chunk_at(std::int64_t index) const;
  /// Computes result panel `panel` of `rows` tiles. `filters_of(chunk index)` returns the transformed weight.
  template <class Filters>
  void multiply(const Panels& sources, std::int64_t rows, std::int64_t panel, const Filters& filters_of,
                const Panels& products, Prefetcher& prefetcher) const;
  /// Transforms the chunk's filter blocks, and has those of the next chunk prefetched.
  void transform_chunk(std::int64_t index, const float* weight, const Panels& to,
                       Prefetcher& prefetcher) const;

  Tiling tiling_;
  int threads_;
  bool small_weight_ = false;
  std::int64_t block_ = 0;   ///< tiles
  std::int64_t depth_ = 0;   ///< source panels per chunk
  std::int64_t chunks_ = 0;  ///< per result panel
  std::int64_t shared_floats_ = 0, thread_floats_ = 0;
  std::vector<float> zeros_;
};

/// The weight gradient, from a forward tiling.
///
/// For a small weight, fixed ranges of tiles have their own partial gradients, which are added in order. For
/// a large one, the threads share one block of tiles and take different filter blocks.
class TiledWeightGradient {
 public:
  TiledWeightGradient(Tiling tiling, int threads);
  [[nodiscard]] std::int64_t scratch_floats() const { return shared_floats_ + threads_ * thread_floats_; }
  void run(const float* source, const float* result_gradient, float* gradient, bool add,
           float* scratch) const;

 private:
  struct Call;
  void split_tiles(const Call& call) const;
  void split_filters(const Call& call) const;
  void transform(const Call& call, const Range& tiles, const Panels& operands) const;
  void multiply(const Panels& operands, std::int64_t rows, std::int64_t filter, bool add, const Panels& sums,
                Prefetcher& prefetcher) const;
  [[nodiscard]] FilterBlock filter_at(std::int64_t index) const;
  [[nodiscard]] std::int64_t weight_count() const {
    return tiling_.taps * tiling_.source.channels * tiling_.result.channels;
  }

  Tiling tiling_;
  int threads_;
  std::int64_t filters_;     ///< filter blocks: [source panel, result panel]
  std::int64_t ranges_ = 0;  ///< of tiles; 0 for a large weight
  std::int64_t block_ = 0;
  std::int64_t shared_floats_ = 0, thread_floats_ = 0;
  std::vector<float> zeros_;
};

/// Cache blocking, tuned for 1 MiB of L2 per core.
struct TileBlocking {
  std::int64_t weight_bytes;  ///< up to which the transformed weight is small
  std::int64_t sums_bytes;    ///< likewise for the transformed weight gradient
  std::int64_t tile_bytes;    ///< transformed pixels per thread, with a small weight
  std::int64_t range_tiles;   ///< least tiles per partial weight gradient
  std::int64_t shared_tiles;  ///< per block, with a large weight
  std::int64_t depth;         ///< source panels per multiplication, with a large weight

  [[nodiscard]] static constexpr TileBlocking of(TileAlgorithm algorithm) {
    constexpr std::int64_t kKib = 1024;
    if (algorithm == TileAlgorithm::winograd) return {6144 * kKib, 3072 * kKib, 512 * kKib, 128, 96, 2};
    return {1200 * kKib, 300 * kKib, 256 * kKib, 512, 256, 8};
  }
  /// The tiles that fit `tile_bytes`, in whole register blocks of both 6 and 8 rows.
  [[nodiscard]] std::int64_t private_tiles(const Tiling& t) const {
    const std::int64_t bytes = (panels_of(t.source) + panels_of(t.result)) * kPanel * t.points() * 4;
    return std::max<std::int64_t>(tile_bytes / bytes / 24, 1) * 24;
  }
};

/// The size of equal blocks of at most `most` tiles, rounded up to a multiple of 8.
[[nodiscard]] inline std::int64_t even_block(std::int64_t tiles, std::int64_t most) {
  const std::int64_t blocks = (tiles + most - 1) / most;
  return ((tiles + blocks - 1) / blocks + 7) / 8 * 8;
}

}  // namespace lockstep::models::cpu
