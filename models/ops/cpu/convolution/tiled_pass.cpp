#include "models/ops/cpu/convolution/tiled_pass.h"

#include "models/ops/cpu/parallel.h"

namespace lockstep::models::cpu {

struct TiledPass::Call {
  TileReader source;
  const float* weight;
  TileWriter result;
  float *shared, *per_thread;
};

TiledPass::TiledPass(Tiling tiling, int threads)
    : tiling_(std::move(tiling)),
      threads_(threads),
      zeros_(static_cast<std::size_t>(tiling_.source.channels)) {
  const Tiling& t = tiling_;
  const std::int64_t sources = panels_of(t.source), results = panels_of(t.result);
  const std::int64_t filters = Panels::floats(sources * results, kPanel, t.points());
  const std::int64_t outside = panels_in(t.result.channels) * kPanel;
  const TileBlocking blocking = TileBlocking::of(t.algorithm);
  constexpr std::int64_t kFewTiles = 64;  // with fewer, storing the transformed weight does not pay
  small_weight_ = filters * 4 <= blocking.weight_bytes && t.count() >= kFewTiles;
  if (small_weight_) {
    block_ = std::min(blocking.private_tiles(t), even_block(t.count(), (t.count() + threads - 1) / threads));
    depth_ = panels_in(t.source.channels);
    shared_floats_ = filters;
    thread_floats_ = outside + Panels::floats(sources + results, block_, t.points());
  } else {
    block_ = even_block(t.count(), blocking.shared_tiles);
    depth_ = blocking.depth;
    shared_floats_ = Panels::floats(sources, block_, t.points());
    thread_floats_ =
        outside + Panels::floats(1, block_, t.points()) + Panels::floats(depth_, kPanel, t.points());
  }
  chunks_ = std::ssize(t.source.phases) * ((panels_in(t.source.channels) + depth_ - 1) / depth_);
}

void TiledPass::run(const float* source, const float* weight, const TileWriter& result,
                    float* scratch) const {
  const Call call{{source, zeros_.data()}, weight, result, scratch, scratch + shared_floats_};
  small_weight_ ? split_tiles(call) : split_channels(call);
}

TiledPass::Chunk TiledPass::chunk_at(std::int64_t index) const {
  const Tiling& t = tiling_;
  const std::int64_t per_result = panels_in(t.result.channels),
                     per_phase = chunks_ / std::ssize(t.source.phases);
  const std::int64_t panel = index / chunks_, phase = index % chunks_ / per_phase,
                     first = index % per_phase * depth_;
  return {.first = {t.kernel(phase, panel / per_result), first, panel % per_result},
          .source = phase * panels_in(t.source.channels) + first,
          .channels = std::min(depth_ * kPanel, t.source.channels - first * kPanel)};
}

void TiledPass::transform_chunk(std::int64_t index, const float* weight, const Panels& to,
                                Prefetcher& prefetcher) const {
  const auto for_blocks = [](const Chunk& chunk, const auto& body) {
    const auto& [kernel, source, result] = chunk.first;
    for (std::int64_t i = 0; i < panels_in(chunk.channels) && kernel.points != 0; ++i)
      body(FilterBlock{kernel, source + i, result}, i);
  };
  for_blocks(chunk_at(index), [&](const FilterBlock& block, std::int64_t i) {
    transform_filter(tiling_, block, weight, to.from(i));
  });
  prefetcher.clear();
  if (index + 1 == chunks_ * panels_of(tiling_.result)) return;
  for_blocks(chunk_at(index + 1), [&](const FilterBlock& block, std::int64_t) {
    prefetch_filter(tiling_, block, weight, prefetcher);
  });
}

template <class Filters>
void TiledPass::multiply(const Panels& sources, std::int64_t rows, std::int64_t panel,
                         const Filters& filters_of, const Panels& products, Prefetcher& prefetcher) const {
  const Tiling& t = tiling_;
  std::uint64_t written = 0;
  for (std::int64_t index = panel * chunks_; index < (panel + 1) * chunks_; ++index) {
    const Chunk chunk = chunk_at(index);
    if (chunk.first.kernel.points == 0) continue;
    multiply_panels({.a = sources.from(chunk.source),
                     .b = filters_of(index),
                     .c = products,
                     .rows = rows,
                     .depth = chunk.channels,
                     .columns = panel_width(t.result.channels, chunk.first.result_panel),
                     .lanes = t.lanes(),
                     .points = chunk.first.kernel.points,
                     .adding = written},
                    prefetcher);
    written |= chunk.first.kernel.points;
  }
  for (int point = 0; point < t.points(); ++point)
    if ((written >> point & 1U) == 0)
      std::fill_n(products.data + point * products.point_stride, rows * kPanel, 0.0F);
}

void TiledPass::split_tiles(const Call& call) const {
  const Tiling& t = tiling_;
  const std::int64_t sources = panels_of(t.source), results = panels_of(t.result);
  const std::int64_t per_source = panels_in(t.source.channels), per_result = panels_in(t.result.channels);
  const Panels filters = Panels::over(call.shared, kPanel, t.points());
  parallel_for(threads_, sources * results, [&](std::int64_t i) {
    const std::int64_t source = i % sources, result = i / sources;
    const SubKernel& kernel = t.kernel(source / per_source, result / per_result);
    if (kernel.points != 0)
      transform_filter(t, {kernel, source % per_source, result % per_result}, call.weight, filters.from(i));
  });
  const auto filters_of = [&](std::int64_t chunk) { return filters.from(chunk * per_source); };
  const Cut blocks = cut(t.count(), block_, t.count() + 1);
  parallel_tasks(threads_, blocks.pieces, [&](std::int64_t i, std::int64_t thread) {
    const Range tiles{blocks.first(i), blocks.size(i)};
    TileWriter writer = call.result;
    writer.outside = call.per_thread + thread * thread_floats_;
    const Panels operands = Panels::over(writer.outside + per_result * kPanel, block_, t.points());
    transform_sources(t, tiles, call.source, operands);
    Prefetcher prefetcher;
    prefetcher.add(contiguous_pixels(t, t.result, writer.image, tiles));
    prefetcher.add(contiguous_pixels(t, t.source, call.source.image, {tiles.first + block_, block_}));
    std::int64_t panel = 0;
    for (const Voxel& phase : t.result.phases) {
      for (std::int64_t j = 0; j < per_result; ++j, ++panel)
        multiply(operands, tiles.count, panel, filters_of, operands.from(sources + j), prefetcher);
      transform_results(t, tiles, phase, {0, t.result.channels}, operands.from(sources), writer);
    }
  });
}

void TiledPass::split_channels(const Call& call) const {
  const Tiling& t = tiling_;
  const std::int64_t per_result = panels_in(t.result.channels);
  const Panels sources = Panels::over(call.shared, block_, t.points());
  for (std::int64_t first = 0; first < t.count(); first += block_) {
    const Range tiles{first, std::min(block_, t.count() - first)};
    const Cut parts = cut(tiles.count, 1, threads_);
    parallel_for(threads_, parts.pieces, [&](std::int64_t i) {
      transform_sources(t, {first + parts.first(i), parts.size(i)}, call.source,
                        sources.from(0, parts.first(i)));
    });
    parallel_tasks(threads_, panels_of(t.result), [&](std::int64_t panel, std::int64_t thread) {
      TileWriter writer = call.result;
      writer.outside = call.per_thread + thread * thread_floats_;
      const Panels products = Panels::over(writer.outside + per_result * kPanel, block_, t.points());
      const Panels filters = Panels::over(products.from(1).data, kPanel, t.points());
      Prefetcher prefetcher;
      const auto filters_of = [&](std::int64_t chunk) {
        transform_chunk(chunk, call.weight, filters, prefetcher);
        return filters;
      };
      multiply(sources, tiles.count, panel, filters_of, products, prefetcher);
      const Range channels{panel % per_result * kPanel, panel_width(t.result.channels, panel % per_result)};
      transform_results(t, tiles, t.result.phases[static_cast<std::size_t>(panel / per_result)], channels,
                        products, writer);
    });
  }
}

}  // namespace lockstep::models::cpu
