#include "models/ops/cpu/convolution/tiling.h"

#include <algorithm>
#include <bit>

namespace lockstep::models::cpu {
namespace {

/// Along one axis, result i * result_step + result_phase reads source i * source_step + offset with this tap.
struct AxisTerm {
  std::int64_t tap = 0, result_phase = 0, offset = 0;
  std::int64_t source_phase = -1, place = 0;  ///< its sub-kernel, and its index in that
};

struct AxisTiling {
  std::int64_t source_step = 1, result_step = 1;
  std::vector<AxisTerm> terms;               ///< by ascending offset
  std::vector<std::int64_t> source_offsets;  ///< of the source phases

  /// The tap at `place` of a sub-kernel, or -1.
  [[nodiscard]] std::int64_t tap(std::int64_t source, std::int64_t result, std::int64_t place) const {
    const auto found = std::ranges::find_if(terms, [&](const AxisTerm& term) {
      return term.source_phase == source && term.result_phase == result && term.place == place;
    });
    return found == terms.end() ? -1 : found->tap;
  }
};

AxisTiling terms_of(const Sliding& window, std::size_t axis, Direction direction) {
  const std::int64_t stride = window.stride[axis];
  const bool forward = direction == Direction::forward;
  AxisTiling tiling{.source_step = forward ? stride : 1, .result_step = forward ? 1 : stride};
  for (std::int64_t tap = 0; tap < window.kernel[axis]; ++tap) {
    const std::int64_t offset = tap * window.dilation[axis] - window.padding[axis];
    const std::int64_t phase = (offset % stride + stride) % stride;
    tiling.terms.push_back(forward ? AxisTerm{tap, 0, offset}
                                   : AxisTerm{tap, phase, (phase - offset) / stride});
  }
  std::ranges::stable_sort(tiling.terms, {}, &AxisTerm::offset);
  return tiling;
}

/// Groups the terms into source phases that span at most `places` steps.
void assign_phases(AxisTiling& axis, std::int64_t places) {
  for (const AxisTerm& first : axis.terms) {
    if (first.source_phase >= 0) continue;
    const auto covers = [&](const AxisTerm& term) {
      const std::int64_t distance = term.offset - first.offset;
      return term.source_phase < 0 && distance % axis.source_step == 0 &&
             distance < places * axis.source_step;
    };
    const bool full = std::ranges::any_of(axis.terms, [&](const AxisTerm& term) {
      return covers(term) && term.offset == first.offset + (places - 1) * axis.source_step;
    });
    // The middle tap alone needs 4 points, an outer one 5.
    const std::int64_t start = first.offset - (full ? 0 : axis.source_step);
    for (AxisTerm& term : axis.terms) {
      if (!covers(term)) continue;
      term.source_phase = std::ssize(axis.source_offsets);
      term.place = (term.offset - start) / axis.source_step;
    }
    axis.source_offsets.push_back(start);
  }
}

using AxisTilings = std::array<AxisTiling, kVolumeAxes>;

/// All indices below `counts`, in row-major order.
std::vector<Voxel> voxels_below(const Voxel& counts) {
  std::vector<Voxel> all;
  for (std::int64_t z = 0; z < counts.z; ++z)
    for (std::int64_t y = 0; y < counts.y; ++y)
      for (std::int64_t x = 0; x < counts.x; ++x) all.push_back({z, y, x});
  return all;
}

/// The points that the tap at row y and column x of a 3 x 3 kernel contributes to; see filter_transform().
std::uint64_t points_of_tap(std::size_t y, std::size_t x) {
  constexpr std::array<std::uint64_t, 3> kAxisPoints{0b011111, 0b011110, 0b111110};
  std::uint64_t points = 0;
  for (unsigned row = 0; row < 6; ++row)
    if ((kAxisPoints[y] >> row & 1U) != 0) points |= kAxisPoints[x] << (6 * row);
  return points;
}

SubKernel sub_kernel(const AxisTilings& axes, const PerAxis& kernel, const Voxel& source, const Voxel& result,
                     bool winograd) {
  SubKernel sub;
  for (std::size_t i = 0; i < sub.taps.size(); ++i) {
    const auto place = static_cast<std::int64_t>(i);
    const Voxel tap{axes[0].tap(source.z, result.z, 0), axes[1].tap(source.y, result.y, place / 3),
                    axes[2].tap(source.x, result.x, place % 3)};
    const bool exists = std::min({tap.z, tap.y, tap.x}) >= 0;
    sub.taps[i] = exists ? static_cast<int>((tap.z * kernel[1] + tap.y) * kernel[2] + tap.x) : -1;
    if (exists) sub.points |= winograd ? points_of_tap(i / 3, i % 3) : 1;
  }
  return sub;
}

TiledImage tiled_image(const Shape& batch, const Voxel& step) {
  const PerAxis size = volume_extents(batch);
  return {.size = {size[0], size[1], size[2]}, .channels = batch[1], .step = step};
}

}  // namespace

Tiling make_tiling(const ConvolutionGeometry& geometry, TileAlgorithm algorithm, Direction direction) {
  const bool winograd = algorithm == TileAlgorithm::winograd, forward = direction == Direction::forward;
  const Sliding window = sliding_of(geometry);
  AxisTilings axes;
  for (std::size_t axis = 0; axis < axes.size(); ++axis) {
    axes[axis] = terms_of(window, axis, direction);
    assign_phases(axes[axis], winograd && axis > 0 ? 3 : 1);
  }
  const auto& [z, y, x] = axes;
  Tiling tiling{.algorithm = algorithm,
                .direction = direction,
                .images = geometry.source[0],
                .source = tiled_image(forward ? geometry.source : geometry.destination,
                                      {z.source_step, y.source_step, x.source_step}),
                .result = tiled_image(forward ? geometry.destination : geometry.source,
                                      {z.result_step, y.result_step, x.result_step}),
                .taps = product_of(window.kernel)};
  const std::int64_t edge = winograd ? kWinogradTile : 1;
  const auto cover = [](std::int64_t size, std::int64_t span) { return (size + span - 1) / span; };
  const TiledImage& result = tiling.result;
  tiling.tiles = {cover(result.size.z, result.step.z), cover(result.size.y, edge * result.step.y),
                  cover(result.size.x, edge * result.step.x)};
  const std::vector<Voxel> sources = voxels_below(
      {std::ssize(z.source_offsets), std::ssize(y.source_offsets), std::ssize(x.source_offsets)});
  for (const Voxel& phase : sources)
    tiling.source.phases.push_back({z.source_offsets[static_cast<std::size_t>(phase.z)],
                                    y.source_offsets[static_cast<std::size_t>(phase.y)],
                                    x.source_offsets[static_cast<std::size_t>(phase.x)]});
  tiling.result.phases = voxels_below(result.step);
  for (const Voxel& to : result.phases)
    for (const Voxel& from : sources)
      tiling.kernels.push_back(sub_kernel(axes, window.kernel, from, to, winograd));
  return tiling;
}

double estimated_cost(const Tiling& tiling) {
  // In units of one vector multiply-add. Rough figures from profiles on Zen 4.
  const double per_vector = tiling.winograd() ? 8 : 4;
  const auto in = static_cast<double>(tiling.source.channels),
             out = static_cast<double>(tiling.result.channels);
  double tile = per_vector * tiling.points() *
                (in * static_cast<double>(tiling.source.phases.size()) +
                 out * static_cast<double>(tiling.result.phases.size()));
  for (const SubKernel& kernel : tiling.kernels) tile += std::popcount(kernel.points) * in * out;
  return tile * static_cast<double>(tiling.tiles.z * tiling.tiles.y * tiling.tiles.x) / 16;
}

}  // namespace lockstep::models::cpu
