// Rotary positions of queries and keys, and their division by the root mean square of each head: a warp each
// head. Works in place: a rotation keeps lengths, so backward needs the output alone.
#include <variant>

#include "core/cuda/on_device.h"
#include "models/ops/cuda/aligned_vector.cuh"
#include "models/ops/cuda/kernels.h"
#include "models/ops/rotary_turns.h"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;

/// Of a tensor [tokens, 3 heads, depth]: queries, keys, values.
struct HeadRows {
  std::int64_t tokens, heads, depth, positions;
  std::int64_t pairs;          ///< that turn
  const float *cosine, *sine;  ///< [positions, pairs]
  std::int64_t visited;        ///< heads of a token to write: without the values where they lie in place
};

/// Calls each(first element, head, position, lane) for the heads of this warp; a grid strides over them.
template <class Each>
__device__ __forceinline__ void for_heads(const HeadRows& rows, Each&& each) {
  for (std::int64_t item = first_item() / 32; item < rows.tokens * rows.visited; item += stride() / 32) {
    const std::int64_t token = item / rows.visited, head = item % rows.visited;
    each((token * 3 * rows.heads + head) * rows.depth, head, token % rows.positions, threadIdx.x % 32);
  }
}

template <class T>
__device__ __forceinline__ void put_value(T* to, float value, bool add) {
  *to = from_float<T>(add ? to_float(*to) + value : value);
}

/// to (+)= the head value(0) ... value(depth - 1), turned; `direction` -1: turned back, 0: as it is. Each
/// lane reads the channels that it writes.
template <class T, class Value>
__device__ __forceinline__ void turn_head(const HeadRows& rows, std::int64_t position, float direction, T* to,
                                          bool add, Value&& value) {
  const int lane = threadIdx.x % 32;
  const std::int64_t pairs = direction == 0 ? 0 : rows.pairs;
  for (std::int64_t i = lane; i < pairs; i += 32) {
    const float c = rows.cosine[position * pairs + i], s = direction * rows.sine[position * pairs + i];
    const float first = value(i), second = value(i + pairs);
    put_value(to + i, first * c - second * s, add);
    put_value(to + i + pairs, first * s + second * c, add);
  }
  for (std::int64_t i = 2 * pairs + lane; i < rows.depth; i += 32) put_value(to + i, value(i), add);
}

/// `inverses`: where 1 / root mean square of each head is left for backward, or null: heads keep their
/// length.
template <class T>
__global__ void rotary_forward(const T* x, T* y, HeadRows rows, float* inverses, float epsilon) {
  for_heads(rows, [&](std::int64_t first, std::int64_t head, std::int64_t position, int lane) {
    const T* from = x + first;
    const bool turns = head < 2 * rows.heads;
    float inverse = 1;
    if (inverses != nullptr && turns) {
      float squares = 0;
      for (std::int64_t i = lane; i < rows.depth; i += 32) squares += to_float(from[i]) * to_float(from[i]);
      inverse = 1.0F / sqrtf(warp_sum(squares) / static_cast<float>(rows.depth) + epsilon);
      if (lane == 0) inverses[first / rows.depth] = inverse;
    }
    turn_head(rows, position, turns ? 1.0F : 0.0F, y + first, false,
              [&](std::int64_t i) { return to_float(from[i]) * inverse; });
  });
}

/// With y the output: dx (+)= inverse (dy - y mean(dy y)), turned back.
template <class T>
__global__ void rotary_backward(const T* y, const T* dy, T* dx, bool add, HeadRows rows,
                                const float* inverses) {
  for_heads(rows, [&](std::int64_t first, std::int64_t head, std::int64_t position, int lane) {
    const T* gradient = dy + first;
    const bool turns = head < 2 * rows.heads;
    const float direction = turns ? -1.0F : 0.0F;
    if (inverses == nullptr || !turns) {
      turn_head(rows, position, direction, dx + first, add,
                [&](std::int64_t i) { return to_float(gradient[i]); });
      return;
    }
    const T* kept = y + first;
    float product = 0;
    for (std::int64_t i = lane; i < rows.depth; i += 32) product += to_float(gradient[i]) * to_float(kept[i]);
    const float mean = warp_sum(product) / static_cast<float>(rows.depth);
    const float inverse = inverses[first / rows.depth];
    turn_head(rows, position, direction, dx + first, add,
              [&](std::int64_t i) { return inverse * (to_float(gradient[i]) - to_float(kept[i]) * mean); });
  });
}

template <class T>
class RotaryKernel final : public CudaKernel {
 public:
  explicit RotaryKernel(const Site& site)
      : CudaKernel(site), op_(std::get<RotaryPositions>(site.request.node->spec)) {
    const Shape& x = site.input();
    const RotaryTable turns = rotary_turns(op_, x[1]);
    cosine_ = on_device(turns.cosine, device());
    sine_ = on_device(turns.sine, device());
    rows_ = {.tokens = x[0] * x[1],
             .heads = op_.heads,
             .depth = x[2] / (3 * op_.heads),
             .positions = x[1],
             .pairs = op_.turning / 2,
             .cosine = static_cast<const float*>(cosine_.data()),
             .sine = static_cast<const float*>(sine_.data()),
             .visited = 3 * op_.heads};
  }

  [[nodiscard]] bool in_place() const override { return true; }
  [[nodiscard]] bool backward_needs_input(int) const override { return false; }
  [[nodiscard]] bool backward_needs_output() const override { return op_.normalised; }
  [[nodiscard]] std::size_t saved_bytes() const override {
    return op_.normalised ? static_cast<std::size_t>(rows_.tokens * 3 * op_.heads) * sizeof(float) : 0;
  }

  void forward(const Pass&, Stream& stream) override {
    const HeadRows rows = visiting(in<T>() == out<T>());
    if (rows.tokens == 0) return;
    rotary_forward<T>
        <<<grid(rows), kBlockThreads, 0, native(stream)>>>(in<T>(), out<T>(), rows, inverses(), op_.epsilon);
    check_launch("rotary_positions");
  }
  void backward(const Pass&, Stream& stream) override {
    const HeadRows rows = visiting(in_gradient<T>() == out_gradient<T>() && !adds());
    if (in_gradient<T>() == nullptr || rows.tokens == 0) return;
    rotary_backward<T><<<grid(rows), kBlockThreads, 0, native(stream)>>>(
        out<T>(), out_gradient<T>(), in_gradient<T>(), adds(), rows, inverses());
    check_launch("rotary_positions backward");
  }

 private:
  [[nodiscard]] HeadRows visiting(bool in_place) const {
    HeadRows rows = rows_;
    if (in_place) rows.visited = 2 * rows.heads;
    return rows;
  }
  [[nodiscard]] int grid(const HeadRows& rows) const {
    return blocks_for(rows.tokens * rows.visited * 32, device());
  }
  [[nodiscard]] float* inverses() const { return op_.normalised ? saved<float>() : nullptr; }

  RotaryPositions op_;
  Memory cosine_, sine_;
  HeadRows rows_{};
};

}  // namespace

std::unique_ptr<Kernel> make_rotary_positions(const Site& site) { return make_typed<RotaryKernel>(site); }

}  // namespace lockstep::models::cuda
