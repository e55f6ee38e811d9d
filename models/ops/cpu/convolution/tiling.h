// Expresses a convolution, or its input gradient, as matrix multiplications over tiles of the result.
//
// The direct algorithm has tiles of one pixel. Winograd's F(4 x 4, 3 x 3) (Lavin & Gray, 2016) has tiles of
// 4 x 4 pixels and one multiplication for each of 36 points. Other kernel sizes, strides and volumes are sums
// of 3 x 3 convolutions with stride 1 on subsampled, shifted copies of the images, called phases (Huang et
// al., DWM, 2020). A 5 x 5 kernel with stride 2 takes 121 multiplications per tile instead of 400.
#pragma once

#include <array>
#include <cstdint>
#include <vector>

#include "models/ops/cpu/convolution/convolution_plan.h"

namespace lockstep::models::cpu {

enum class TileAlgorithm : std::uint8_t { direct, winograd };
enum class Direction : std::uint8_t { forward, input_gradient };

inline constexpr int kWinogradPoints = 36;
inline constexpr int kWinogradTile = 4;  ///< result pixels per axis

struct Voxel {
  std::int64_t z = 0, y = 0, x = 0;
};

/// The tiles on one channels-last image. Row i of tile y is row (y * edge + i) * step.y + phase.y of the
/// image, and likewise for columns. Tiles are one plane deep.
struct TiledImage {
  Voxel size;
  std::int64_t channels = 0;
  Voxel step;
  std::vector<Voxel> phases;
};

/// The part of the kernel that connects a source phase with a result phase.
struct SubKernel {
  /// Indices into the flattened kernel, or -1 for zero. The direct algorithm uses only the first.
  std::array<int, 9> taps{};
  std::uint64_t points = 0;  ///< a bit for each point at which the transformed taps are not always zero
};

struct Tiling {
  TileAlgorithm algorithm = TileAlgorithm::direct;
  Direction direction = Direction::forward;
  std::int64_t images = 0;
  Voxel tiles;  ///< per image
  TiledImage source, result;
  std::int64_t taps = 0;           ///< of the whole kernel
  std::vector<SubKernel> kernels;  ///< [result phase, source phase]

  [[nodiscard]] bool winograd() const { return algorithm == TileAlgorithm::winograd; }
  [[nodiscard]] int points() const { return winograd() ? kWinogradPoints : 1; }
  [[nodiscard]] std::int64_t count() const { return images * tiles.z * tiles.y * tiles.x; }
  [[nodiscard]] const SubKernel& kernel(std::int64_t source_phase, std::int64_t result_phase) const {
    return kernels[static_cast<std::size_t>(result_phase * std::ssize(source.phases) + source_phase)];
  }
  /// The widest vector, in floats, that divides both channel counts.
  [[nodiscard]] int lanes() const { return (source.channels | result.channels) % 16 == 0 ? 16 : 8; }
};

/// For one group. With Direction::input_gradient, the source is the gradient of the destination.
[[nodiscard]] Tiling make_tiling(const ConvolutionGeometry& geometry, TileAlgorithm algorithm,
                                 Direction direction);

/// Estimated cycles per image, for choosing between the algorithms.
[[nodiscard]] double estimated_cost(const Tiling& tiling);

/// Consecutive tiles, or channels.
struct Range {
  std::int64_t first = 0, count = 0;
};

}  // namespace lockstep::models::cpu
