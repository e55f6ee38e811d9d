#include "models/ops/cpu/attention_loops.h"

#include <algorithm>
#include <cmath>
#include <limits>

#include "models/ops/cpu/element.h"

namespace lockstep::models::cpu {
namespace {

constexpr float kLowest = std::numeric_limits<float>::lowest();

/// Elements that a step of a loop takes, whatever a vector holds: it fixes the order of sums.
constexpr int kGroup = 16;

/// So many elements.
template <int kLanes>
struct Group {
  using V = typename Wide<kLanes>::Value;
  static constexpr int kParts = kGroup / kLanes;
  V part[kParts] = {};

  LOCKSTEP_INLINE void load(const float* from) {
    for (std::int64_t i = 0; i < kParts; ++i) part[i] = at<kLanes>(from + i * kLanes).value;
  }
  LOCKSTEP_INLINE void store(float* to) const {
    for (std::int64_t i = 0; i < kParts; ++i) at<kLanes>(to + i * kLanes).value = part[i];
  }
  /// `other` from element `count` on.
  LOCKSTEP_INLINE void keep(std::int64_t count, float other) {
    if (count >= kGroup) return;
    typename Wide<kLanes>::Whole lane;
    for (int i = 0; i < kLanes; ++i) lane[i] = i;
    for (int i = 0; i < kParts; ++i)
      part[i] = lane < static_cast<std::int32_t>(count) - i * kLanes ? part[i] : V{} + other;
  }
  [[nodiscard]] LOCKSTEP_INLINE float total() const {
    Lanes lanes;
    store(lanes.sum);
    return lanes.total();
  }
  [[nodiscard]] LOCKSTEP_INLINE float most() const {
    float lanes[kGroup];
    store(lanes);
    for (int half = kGroup / 2; half > 0; half /= 2)
      for (int i = 0; i < half; ++i) lanes[i] = lanes[i] > lanes[i + half] ? lanes[i] : lanes[i + half];
    return lanes[0];
  }
};

/// Of the first `count` elements.
template <int kLanes>
LOCKSTEP_INLINE float largest(const float* row, std::int64_t count) {
  Group<kLanes> peaks;
  peaks.keep(0, kLowest);
  for (std::int64_t i = 0; i < count; i += kGroup) {
    Group<kLanes> each;
    each.load(row + i);
    each.keep(count - i, kLowest);
    for (int p = 0; p < each.kParts; ++p)
      peaks.part[p] = each.part[p] > peaks.part[p] ? each.part[p] : peaks.part[p];
  }
  return peaks.most();
}

LOCKSTEP_INLINE void clear_rest(float* row, std::int64_t seen, std::int64_t stride) {
  std::fill(row + row_stride(seen), row + stride, 0.0F);
}

/// row = exp(row - offset) up to `count`, then zeros. Returns the sum.
template <int kLanes>
LOCKSTEP_INLINE float exponentials(float* row, std::int64_t count, std::int64_t stride, float offset) {
  for (std::int64_t i = 0; i < row_stride(count); ++i) row[i] = fast_exp(row[i] - offset);
  Group<kLanes> sums;
  for (std::int64_t i = 0; i < count; i += kGroup) {
    Group<kLanes> each;
    each.load(row + i);
    each.keep(count - i, 0);
    each.store(row + i);
    for (int p = 0; p < each.kParts; ++p) sums.part[p] += each.part[p];
  }
  clear_rest(row, count, stride);
  return sums.total();
}

template <int kLanes>
LOCKSTEP_INLINE void softmax_rows(const ScoreBlock& b, float* log_sums) {
  for (std::int64_t row = 0; row < b.rows; ++row) {
    float* s = b.scores + row * b.stride;
    const std::int64_t count = b.first + row + 1;
    const float peak = largest<kLanes>(s, count);
    const float sum = exponentials<kLanes>(s, count, b.stride, peak);
    const float inverse = 1.0F / sum;
    for (std::int64_t i = 0; i < row_stride(count); ++i) s[i] *= inverse;
    log_sums[row] = peak + std::log(sum);
  }
}

template <int kLanes>
LOCKSTEP_INLINE void gradient_rows(const ScoreBlock& b, float* gradients) {
  for (std::int64_t row = 0; row < b.rows; ++row) {
    const float* p = b.scores + row * b.stride;
    float* g = gradients + row * b.stride;
    const std::int64_t count = b.first + row + 1;
    Group<kLanes> sums, each, probability;
    for (std::int64_t i = 0; i < count; i += kGroup) {
      each.load(g + i);
      each.keep(count - i, 0);  // what lies beyond the keys may be anything
      each.store(g + i);
      probability.load(p + i);
      for (int k = 0; k < each.kParts; ++k) sums.part[k] += probability.part[k] * each.part[k];
    }
    const float common = sums.total();
    for (std::int64_t i = 0; i < row_stride(count); ++i) g[i] = p[i] * (g[i] - common);
    clear_rest(g, count, b.stride);
  }
}

LOCKSTEP_HOT_LOOP void drop_rows(float* scores, const std::uint8_t* mask, std::int64_t count, float factor) {
  for (std::int64_t i = 0; i < count; ++i) scores[i] = mask[i] != 0 ? scores[i] * factor : 0.0F;
}

}  // namespace

void causal_softmax(const ScoreBlock& block, float* log_sums) {
  on_vectors(kGroup,
             [&](auto lanes) LOCKSTEP_INLINED { softmax_rows<decltype(lanes)::value>(block, log_sums); });
}
void causal_probabilities(const ScoreBlock& block, const float* log_sums) {
  on_vectors(kGroup, [&](auto lanes) LOCKSTEP_INLINED {
    for (std::int64_t row = 0; row < block.rows; ++row)
      exponentials<decltype(lanes)::value>(block.scores + row * block.stride, block.first + row + 1,
                                           block.stride, log_sums[row]);
  });
}
void drop(const ScoreBlock& block, const std::uint8_t* mask, float factor) {
  vectorised<drop_rows>(block.scores, mask, block.rows * block.stride, factor);
}
void softmax_gradient(const ScoreBlock& probabilities, float* gradients) {
  on_vectors(kGroup, [&](auto lanes) LOCKSTEP_INLINED {
    gradient_rows<decltype(lanes)::value>(probabilities, gradients);
  });
}

}  // namespace lockstep::models::cpu
