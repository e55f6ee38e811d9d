// Rotary positions of queries and keys (Su et al. 2021), and their division by the root mean square of each
// head. Works in place: a rotation keeps lengths, so backward needs the output alone.
#include <cmath>

#include "core/cpu_dispatch.h"
#include "models/ops/cpu/element.h"
#include "models/ops/cpu/kernels.h"
#include "models/ops/cpu/parallel.h"
#include "models/ops/cpu/rowwise.h"
#include "models/ops/rotary_turns.h"

namespace lockstep::models::cpu {
namespace {

constexpr std::int64_t kTokenElements = 16384;  ///< that are worth a task of their own

/// Heads of one token, [queries, keys], one after another.
struct Heads {
  std::int64_t count, depth;
  std::int64_t pairs;          ///< that turn
  const float *cosine, *sine;  ///< of the token's position
};

/// to (+)= the head value(0) ... value(depth - 1), turned; `direction` -1: turned back.
template <bool kAdd, class T, class Value>
LOCKSTEP_INLINE void turn_head(const Heads& heads, float direction, T* to, const Value& value) {
  const std::int64_t pairs = heads.pairs;
  const float *cosine = heads.cosine, *sine = heads.sine;
  LOCKSTEP_IVDEP
  for (std::int64_t i = 0; i < pairs; ++i) {
    const float first = value(i), second = value(i + pairs), s = direction * sine[i];
    const float a = first * cosine[i] - second * s, b = first * s + second * cosine[i];
    to[i] = narrow<T>(kAdd ? widen(to[i]) + a : a);
    to[i + pairs] = narrow<T>(kAdd ? widen(to[i + pairs]) + b : b);
  }
  LOCKSTEP_IVDEP
  for (std::int64_t i = 2 * pairs; i < heads.depth; ++i) {
    const float v = value(i);
    to[i] = narrow<T>(kAdd ? widen(to[i]) + v : v);
  }
}

/// `inverses`: where 1 / root mean square of each head is left for backward, or null: heads keep their
/// length.
template <class T>
LOCKSTEP_HOT_LOOP void turn_token(const Heads& heads, const T* x, T* y, float* inverses, float epsilon) {
  const std::int64_t depth = heads.depth;
  for (std::int64_t head = 0; head < heads.count; ++head, x += depth, y += depth) {
    float inverse = 1;
    if (inverses != nullptr) {
      const float squares = sum_of(
          depth, [&](std::int64_t c) __attribute__((always_inline)) { return widen(x[c]) * widen(x[c]); });
      inverse = 1.0F / std::sqrt(squares / static_cast<float>(depth) + epsilon);
      inverses[head] = inverse;
    }
    turn_head<false>(
        heads, 1, y, [&](std::int64_t i) __attribute__((always_inline)) { return widen(x[i]) * inverse; });
  }
}

/// With y the output: dx (+)= inverse (dy - y mean(dy y)), turned back.
template <class T, bool kAdd>
LOCKSTEP_HOT_LOOP void turn_token_back(const Heads& heads, const T* y, const T* dy, T* dx,
                                       const float* inverses) {
  const std::int64_t depth = heads.depth;
  for (std::int64_t head = 0; head < heads.count; ++head, y += depth, dy += depth, dx += depth) {
    if (inverses == nullptr) {
      turn_head<kAdd>(
          heads, -1, dx, [&](std::int64_t i) __attribute__((always_inline)) { return widen(dy[i]); });
      continue;
    }
    const float mean = sum_of(
                           depth, [&](std::int64_t c)
                                      __attribute__((always_inline)) { return widen(dy[c]) * widen(y[c]); }) /
                       static_cast<float>(depth);
    const float inverse = inverses[head];
    turn_head<kAdd>(
        heads, -1, dx, [&](std::int64_t i) __attribute__((always_inline)) {
          return inverse * (widen(dy[i]) - widen(y[i]) * mean);
        });
  }
}

template <class T>
class RotaryKernel final : public CpuKernel {
 public:
  explicit RotaryKernel(const Site& site)
      : CpuKernel(site),
        op_(std::get<RotaryPositions>(site.request.node->spec)),
        positions_(site.input()[1]),
        rows_(rows_of(site.input())),
        blocks_(cut(rows_.count, kTokenElements / rows_.width + 1)),
        turns_(rotary_turns(op_, positions_)) {}

  [[nodiscard]] bool in_place() const override { return true; }
  [[nodiscard]] bool backward_needs_input(int) const override { return false; }
  [[nodiscard]] bool backward_needs_output() const override { return op_.normalised; }
  [[nodiscard]] std::size_t saved_bytes() const override {
    return op_.normalised ? float_bytes(rows_.count * 2 * op_.heads) : 0;
  }

 private:
  void run_forward(const Pass&) override {
    for_tokens([&](std::int64_t token, const Heads& heads) {
      const T* x = in<T>() + token * rows_.width;
      T* y = out<T>() + token * rows_.width;
      vectorised<turn_token<T>>(heads, x, y, inverses(token), op_.epsilon);
      if (x != y) store(x + values(), y + values(), rows_.width - values(), false, 1);
    });
  }
  void run_backward(const Pass&) override {
    if (in_gradient<T>() == nullptr) return;
    for_tokens([&](std::int64_t token, const Heads& heads) {
      const std::int64_t at = token * rows_.width;
      const T *y = out<T>() + at, *dy = out_gradient<T>() + at;
      T* dx = in_gradient<T>() + at;
      adds() ? vectorised<turn_token_back<T, true>>(heads, y, dy, dx, inverses(token))
             : vectorised<turn_token_back<T, false>>(heads, y, dy, dx, inverses(token));
      if (dx != dy || adds()) store(dy + values(), dx + values(), rows_.width - values(), adds(), 1);
    });
  }

  /// Calls each(token, its heads).
  template <class Each>
  void for_tokens(const Each& each) const {
    const std::int64_t pairs = op_.turning / 2, depth = rows_.width / (3 * op_.heads);
    parallel_for(threads(), blocks_.pieces, [&](std::int64_t block) {
      for (std::int64_t i = 0; i < blocks_.size(block); ++i) {
        const std::int64_t token = blocks_.first(block) + i, at = token % positions_ * pairs;
        each(token, Heads{2 * op_.heads, depth, pairs, turns_.cosine.data() + at, turns_.sine.data() + at});
      }
    });
  }
  /// Where a token's values begin.
  [[nodiscard]] std::int64_t values() const { return rows_.width / 3 * 2; }
  [[nodiscard]] float* inverses(std::int64_t token) const {
    return op_.normalised ? saved<float>() + token * 2 * op_.heads : nullptr;
  }

  RotaryPositions op_;
  std::int64_t positions_;
  Rows rows_;
  Cut blocks_;
  RotaryTable turns_;
};

}  // namespace

std::unique_ptr<Kernel> make_rotary_positions(const Site& site) { return make_typed<RotaryKernel>(site); }

}  // namespace lockstep::models::cpu
