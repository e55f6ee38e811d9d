#include "models/ops/cpu/convolution/tiled_pass.h"

#include <bit>

#include "models/ops/cpu/parallel.h"

namespace lockstep::models::cpu {

struct TiledWeightGradient::Call {
  TileReader source, result_gradient;
  float* gradient;
  bool add;
  float *shared, *per_thread;
};

TiledWeightGradient::TiledWeightGradient(Tiling tiling, int threads)
    : tiling_(std::move(tiling)),
      threads_(threads),
      filters_(panels_of(tiling_.source) * panels_of(tiling_.result)),
      zeros_(static_cast<std::size_t>(std::max(tiling_.source.channels, tiling_.result.channels))) {
  const Tiling& t = tiling_;
  const std::int64_t operands = panels_of(t.source) + panels_of(t.result);
  const std::int64_t sums = Panels::floats(filters_, kPanel, t.points());
  const TileBlocking blocking = TileBlocking::of(t.algorithm);
  // A power of two, to divide evenly among the usual numbers of threads.
  const auto ranges =
      static_cast<std::int64_t>(std::bit_floor(static_cast<std::uint64_t>(t.count() / blocking.range_tiles)));
  if (sums * 4 <= blocking.sums_bytes && ranges >= 4) {
    ranges_ = std::min<std::int64_t>(ranges, 32);
    block_ = blocking.private_tiles(t);
    shared_floats_ = ranges_ * weight_count();
    thread_floats_ = sums + Panels::floats(operands, block_, t.points());
  } else {
    block_ = even_block(t.count(), blocking.shared_tiles);
    shared_floats_ = Panels::floats(operands, block_, t.points());
    thread_floats_ = Panels::floats(1, kPanel, t.points());
  }
}

void TiledWeightGradient::run(const float* source, const float* result_gradient, float* gradient, bool add,
                              float* scratch) const {
  const Call call{{source, zeros_.data()}, {result_gradient, zeros_.data()}, gradient, add, scratch,
                  scratch + shared_floats_};
  ranges_ > 0 ? split_tiles(call) : split_filters(call);
}

/// `operands` has the panels of the source, then those of the result's gradient.
void TiledWeightGradient::transform(const Call& call, const Range& tiles, const Panels& operands) const {
  transform_sources(tiling_, tiles, call.source, operands);
  transform_result_gradients(tiling_, tiles, call.result_gradient, operands.from(panels_of(tiling_.source)));
}

FilterBlock TiledWeightGradient::filter_at(std::int64_t index) const {
  const std::int64_t source = index / panels_of(tiling_.result),
                     per_source = panels_in(tiling_.source.channels);
  return {tiling_.kernel(source / per_source, 0), source % per_source, index % panels_of(tiling_.result)};
}

void TiledWeightGradient::multiply(const Panels& operands, std::int64_t rows, std::int64_t filter, bool add,
                                   const Panels& sums, Prefetcher& prefetcher) const {
  const Tiling& t = tiling_;
  const FilterBlock block = filter_at(filter);
  multiply_transposed_panels({.a = operands.from(filter / panels_of(t.result)),
                              .b = operands.from(panels_of(t.source) + block.result_panel),
                              .c = sums,
                              .rows = panel_width(t.source.channels, block.source_panel),
                              .depth = rows,
                              .columns = panel_width(t.result.channels, block.result_panel),
                              .lanes = t.lanes(),
                              .points = block.kernel.points,
                              .adding = add ? block.kernel.points : 0},
                             prefetcher);
}

void TiledWeightGradient::split_tiles(const Call& call) const {
  const Tiling& t = tiling_;
  const std::int64_t count = weight_count();
  parallel_tasks(threads_, ranges_, [&](std::int64_t range, std::int64_t thread) {
    const Panels sums = Panels::over(call.per_thread + thread * thread_floats_, kPanel, t.points());
    const Panels operands = Panels::over(sums.from(filters_).data, block_, t.points());
    const std::int64_t begin = t.count() * range / ranges_, end = t.count() * (range + 1) / ranges_;
    for (std::int64_t first = begin; first < end; first += block_) {
      const Range tiles{first, std::min(block_, end - first)};
      transform(call, tiles, operands);
      Prefetcher prefetcher;
      prefetcher.add(contiguous_pixels(t, t.source, call.source.image, {first + block_, block_}));
      prefetcher.add(contiguous_pixels(t, t.result, call.result_gradient.image, {first + block_, block_}));
      for (std::int64_t i = 0; i < filters_; ++i)
        multiply(operands, tiles.count, i, first > begin, sums.from(i), prefetcher);
    }
    for (std::int64_t i = 0; i < filters_; ++i)
      transform_filter_gradient(t, filter_at(i), sums.from(i), false, call.shared + range * count);
  });
  const Cut parts = cut(count, 1024, count);
  parallel_for(threads_, parts.pieces, [&](std::int64_t part) {
    float* to = call.gradient + parts.first(part);
    const std::int64_t size = parts.size(part);
    if (!call.add) std::fill_n(to, size, 0.0F);
    for (std::int64_t range = 0; range < ranges_; ++range) {
      const float* from = call.shared + range * count + parts.first(part);
      for (std::int64_t i = 0; i < size; ++i) to[i] += from[i];
    }
  });
}

void TiledWeightGradient::split_filters(const Call& call) const {
  const Tiling& t = tiling_;
  const Panels operands = Panels::over(call.shared, block_, t.points());
  for (std::int64_t first = 0; first < t.count(); first += block_) {
    const std::int64_t rows = std::min(block_, t.count() - first);
    const Cut parts = cut(rows, 1, threads_);
    parallel_for(threads_, parts.pieces, [&](std::int64_t i) {
      transform(call, {first + parts.first(i), parts.size(i)}, operands.from(0, parts.first(i)));
    });
    parallel_tasks(threads_, filters_, [&](std::int64_t filter, std::int64_t thread) {
      const Panels sums = Panels::over(call.per_thread + thread * thread_floats_, kPanel, t.points());
      Prefetcher prefetcher;
      prefetch_filter(t, filter_at(filter), call.gradient, prefetcher);
      multiply(operands, rows, filter, false, sums, prefetcher);
      transform_filter_gradient(t, filter_at(filter), sums, call.add || first > 0, call.gradient);
    });
  }
}

}  // namespace lockstep::models::cpu
