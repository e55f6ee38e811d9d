#include "models/ops/cpu/convolution/filter_transforms.h"

#include <memory>

#include "models/ops/cpu/convolution/winograd_points.h"
#include "models/ops/cpu/vector_transpose.h"

namespace lockstep::models::cpu {
namespace {

/// A stored block [tap, in, out].
struct StoredBlock {
  std::int64_t offset, in, out;
  [[nodiscard]] std::int64_t tap(std::int64_t index) const { return offset + index * in * out; }
};

struct WeightShape {
  std::int64_t out, in, taps;
  [[nodiscard]] StoredBlock block(std::int64_t out_panel, std::int64_t in_panel) const {
    const std::int64_t width = panel_width(out, out_panel);
    return {(out_panel * in + in_panel * width) * kPanel * taps, panel_width(in, in_panel), width};
  }
};

class PanelWeightOrder final : public StorageOrder {
 public:
  explicit PanelWeightOrder(const WeightShape& shape) : shape_(shape) {}
  [[nodiscard]] std::int64_t stored_count() const noexcept override {
    return shape_.out * shape_.in * shape_.taps;
  }
  void to_storage(std::span<const float> canonical, std::span<float> stored) const override {
    visit([from = canonical.data(), to = stored.data()](std::int64_t i, std::int64_t place) {
      to[place] = from[i];
    });
  }
  void to_canonical(std::span<const float> stored, std::span<float> canonical) const override {
    visit([from = stored.data(), to = canonical.data()](std::int64_t i, std::int64_t place) {
      to[i] = from[place];
    });
  }
  [[nodiscard]] std::string name() const override { return "panels"; }

 private:
  /// Calls body(canonical index, stored index).
  template <class Body>
  void visit(const Body& body) const {
    for (std::int64_t out_panel = 0; out_panel < panels_in(shape_.out); ++out_panel)
      for (std::int64_t in = 0; in < shape_.in; ++in) {
        const StoredBlock block = shape_.block(out_panel, in / kPanel);
        for (std::int64_t out = 0; out < block.out; ++out)
          for (std::int64_t tap = 0; tap < shape_.taps; ++tap)
            body(((out_panel * kPanel + out) * shape_.in + in) * shape_.taps + tap,
                 block.tap(tap) + in % kPanel * block.out + out);
      }
  }
  WeightShape shape_;
};

StoredBlock stored_block(const Tiling& t, const FilterBlock& block) {
  if (t.direction == Direction::forward)
    return WeightShape{t.result.channels, t.source.channels, t.taps}.block(block.result_panel,
                                                                           block.source_panel);
  return WeightShape{t.source.channels, t.result.channels, t.taps}.block(block.source_panel,
                                                                         block.result_panel);
}

/// Copies one tap to rows of a panel.
template <int kLanes>
LOCKSTEP_INLINE void copy_tap(const float* from, const StoredBlock& stored, bool transposed, float* to) {
  for (std::int64_t in = 0; in < stored.in; in += transposed ? kLanes : 1)
    for (std::int64_t out = 0; out < stored.out; out += kLanes) {
      if (transposed)
        transpose_square<kLanes>(from + in * stored.out + out, stored.out, to + out * kPanel + in, kPanel);
      else
        at<kLanes>(to + in * kPanel + out).value = at<kLanes>(from + in * stored.out + out).value;
    }
}

/// The taps of a 3 x 3 sub-kernel as matrices [rows, columns] with row stride `row`.
struct TapMatrices {
  std::array<const float*, 9> taps;
  std::int64_t rows, columns, row;
};

template <int kLanes>
LOCKSTEP_INLINE void taps_to_points(const TapMatrices& from, const Panels& to) {
  using V = typename Wide<kLanes>::Value;
  for (std::int64_t i = 0; i < from.rows; ++i)
    for (std::int64_t j = 0; j < from.columns; j += kLanes)
      transform_square<V, 3, 6>(
          [](const V(&g)[3], V(&o)[6]) LOCKSTEP_INLINED { filter_transform(g, o); },
          [&](int y, int x, V& v)
              LOCKSTEP_INLINED { v = at<kLanes>(from.taps[y * 3 + x] + i * from.row + j).value; },
          [&](int y, int x, const V& v) LOCKSTEP_INLINED {
            at<kLanes>(to.data + (y * 6 + x) * to.point_stride + i * kPanel + j).value = v;
          });
}

constexpr std::int64_t kTapFloats = kPanel * kPanel;
alignas(64) constexpr std::array<float, kTapFloats> kZeroTap{};

}  // namespace

StorageOrderPtr panel_weight_order(std::int64_t out, std::int64_t in, std::int64_t taps) {
  return std::make_shared<PanelWeightOrder>(WeightShape{out, in, taps});
}

void prefetch_filter(const Tiling& tiling, const FilterBlock& block, const float* weight,
                     Prefetcher& prefetcher) {
  const StoredBlock stored = stored_block(tiling, block);
  for (const int tap : block.kernel.taps)
    if (tap >= 0) prefetcher.add({weight + stored.tap(tap), weight + stored.tap(tap + 1)});
}

void transform_filter(const Tiling& tiling, const FilterBlock& block, const float* weight, const Panels& to) {
  on_vectors(tiling.lanes(), [&](auto lanes) LOCKSTEP_INLINED {
    constexpr int kLanes = decltype(lanes)::value;
    const StoredBlock stored = stored_block(tiling, block);
    const bool transposed = tiling.direction == Direction::input_gradient;
    const Panels panel = to;
    TapMatrices matrices{{}, stored.in, stored.out, stored.out};
    if (transposed) matrices = {{}, stored.out, stored.in, kPanel};
    alignas(64) float copies[9][kTapFloats + 16];
    for (std::size_t i = 0; i < matrices.taps.size(); ++i) {
      const int tap = block.kernel.taps[i];
      matrices.taps[i] = tap < 0 ? kZeroTap.data() : weight + stored.tap(tap);
      if (tap < 0 || (tiling.winograd() && !transposed)) continue;
      copy_tap<kLanes>(matrices.taps[i], stored, transposed, tiling.winograd() ? copies[i] : panel.data);
      matrices.taps[i] = copies[i];
    }
    if (tiling.winograd()) taps_to_points<kLanes>(matrices, panel);
  });
}

void transform_filter_gradient(const Tiling& tiling, const FilterBlock& block, const Panels& from, bool add,
                               float* gradient) {
  on_vectors(tiling.lanes(), [&](auto lanes) LOCKSTEP_INLINED {
    constexpr int kLanes = decltype(lanes)::value;
    using V = typename Wide<kLanes>::Value;
    const StoredBlock stored = stored_block(tiling, block);
    const std::array<int, 9> taps = block.kernel.taps;
    const Panels sums = from;
    for (std::int64_t in = 0; in < stored.in; ++in)
      for (std::int64_t out = 0; out < stored.out; out += kLanes) {
        // A point without a value affects only taps that do not exist.
        const auto load = [&](int y, int x, V& v) LOCKSTEP_INLINED {
          v = at<kLanes>(sums.data + (y * 6 + x) * sums.point_stride + in * kPanel + out).value;
        };
        const auto store = [&](int y, int x, const V& v) LOCKSTEP_INLINED {
          if (taps[y * 3 + x] < 0) return;
          auto& to = at<kLanes>(gradient + stored.tap(taps[y * 3 + x]) + in * stored.out + out);
          to.value = add ? to.value + v : v;
        };
        if (tiling.winograd()) {
          transform_square<V, 6, 3>(
              [](const V(&u)[6], V(&g)[3]) LOCKSTEP_INLINED { filter_transform_adjoint(u, g); }, load, store);
        } else {
          V v;
          load(0, 0, v);
          store(0, 0, v);
        }
      }
  });
}

}  // namespace lockstep::models::cpu
