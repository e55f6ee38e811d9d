// Max, average and global average pooling over channels-last images and volumes: every window position is a
// row of channels, so the inner loops are plain vectors. Max pooling remembers the winner's position in its
// window.
#include <algorithm>
#include <vector>

#include "models/ops/cpu/element.h"
#include "models/ops/cpu/kernels.h"
#include "models/ops/cpu/parallel.h"
#include "models/ops/spatial.h"

namespace lockstep::models::cpu {
namespace {

/// One spatial axis of a pooling.
struct PoolAxis {
  std::int64_t size, out_size, kernel, stride, padding;

  /// What a window covers: inputs [first, last) without the padding. The window itself starts at `start`.
  struct Range {
    std::int64_t start, first, last;
  };
  [[nodiscard]] Range clip(std::int64_t i) const {
    const std::int64_t start = i * stride - padding;
    return {start, std::max<std::int64_t>(start, 0), std::min(start + kernel, size)};
  }
};

struct Window {
  PoolAxis deep, down, across;
  std::int64_t images, channels;
  bool count_padding = true;

  /// What the window of one output place covers; places count from the window's own corner.
  struct Places {
    PoolAxis::Range planes, rows, columns;
    std::int64_t first_input;  ///< the first channel of the first pixel
    std::int32_t first;        ///< its place

    /// Calls body(first channel of the pixel, place in the window) for each.
    template <class Body>
    LOCKSTEP_INLINE void visit(const Window& w, const Body& body) const {
      const std::int64_t line = w.across.size * w.channels;
      for (std::int64_t k = 0; k < planes.last - planes.first; ++k)
        for (std::int64_t i = 0; i < rows.last - rows.first; ++i) {
          const std::int64_t from = first_input + (k * w.down.size + i) * line;
          const std::int64_t place = first + (k * w.down.kernel + i) * w.across.kernel;
          for (std::int64_t j = 0; j < columns.last - columns.first; ++j)
            body(from + j * w.channels, static_cast<std::int32_t>(place + j));
        }
    }
  };
  /// Calls body(first channel of the output place, its places) for each.
  template <class Body>
  LOCKSTEP_INLINE void visit_outputs(const Body& body) const {
    std::int64_t to = 0;
    for (std::int64_t plane = 0; plane < deep.out_size; ++plane)
      for (std::int64_t row = 0; row < down.out_size; ++row) {
        const PoolAxis::Range z = deep.clip(plane), y = down.clip(row);
        const std::int64_t line = (z.first * down.size + y.first) * across.size;
        const std::int64_t place = ((z.first - z.start) * down.kernel + y.first - y.start) * across.kernel;
        for (std::int64_t column = 0; column < across.out_size; ++column, to += channels) {
          const PoolAxis::Range x = across.clip(column);
          body(to, Places{z, y, x, (line + x.first) * channels,
                          static_cast<std::int32_t>(place + x.first - x.start)});
        }
      }
  }
  [[nodiscard]] std::int64_t in_count() const { return deep.size * down.size * across.size * channels; }
  [[nodiscard]] std::int64_t out_count() const {
    return deep.out_size * down.out_size * across.out_size * channels;
  }
  /// The divisor of an average.
  [[nodiscard]] float divisor(const Places& p) const {
    const auto length = [](const PoolAxis::Range& range) { return range.last - range.first; };
    return static_cast<float>(count_padding ? deep.kernel * down.kernel * across.kernel
                                            : length(p.planes) * length(p.rows) * length(p.columns));
  }
};

template <class Pool>
Window window_of(const Pool& op, const Shape& in, const Shape& out) {
  const Sliding s = sliding_of(op);
  const PerAxis from = volume_extents(in), to = volume_extents(out);
  const auto axis = [&](std::size_t i) {
    return PoolAxis{from[i], to[i], s.kernel[i], s.stride[i], s.padding[i]};
  };
  Window w{axis(0), axis(1), axis(2), in[0], in[1]};
  if constexpr (std::is_same_v<Pool, AveragePool>) w.count_padding = op.count_padding;
  return w;
}

/// Elements in a vector of floats and back; bf16 is widened and rounded one by one.
template <int kLanes, class T>
LOCKSTEP_INLINE void load_lanes(const T* from, typename Wide<kLanes>::Value& to) {
  if constexpr (sizeof(T) == sizeof(float)) {
    to = at<kLanes>(from).value;
  } else {
    float wide[kLanes];
    for (int i = 0; i < kLanes; ++i) wide[i] = widen(from[i]);
    to = at<kLanes>(wide).value;
  }
}
template <int kLanes, class T>
LOCKSTEP_INLINE void store_lanes(const typename Wide<kLanes>::Value& from, T* to) {
  if constexpr (sizeof(T) == sizeof(float)) {
    at<kLanes>(to).value = from;
  } else {
    for (int i = 0; i < kLanes; ++i) to[i] = narrow<T>(from[i]);
  }
}

/// Takes over the lanes in which `each` is greater or NaN, and notes `place` for them.
template <class Value, class Whole>
LOCKSTEP_INLINE void take_greater(const Value& each, std::int32_t place, Value& most, Whole& places) {
  if constexpr (sizeof(Value) < 16 * sizeof(float)) {
    const auto wins = (each > most) | (each != each);  // NOLINT(misc-redundant-expression): NaN
    most = wins ? each : most;
    places = wins ? Whole{} + place : places;
  } else {
    // For AVX-512, GCC 12 compiles the lines above lane by lane. Here a sign bit becomes the mask: it is set
    // where the maximum changes or `each` is NaN.
    constexpr std::int32_t kMagnitude = 0x7fffffff, kInfinity = 0x7f800000;
    const Whole own = __builtin_bit_cast(Whole, each), best = __builtin_bit_cast(Whole, most);
    const Whole change = __builtin_bit_cast(Whole, each > most ? each : most) ^ best;
    const Whole wins = (change | -(change & kMagnitude) | (kInfinity - (own & kMagnitude))) >> 31;
    most = __builtin_bit_cast(Value, best ^ ((best ^ own) & wins));
    places ^= (places ^ place) & wins;
  }
}

/// One output place for some channels. The first of equal numbers wins, and NaN beats all.
template <int kLanes, class T>
LOCKSTEP_INLINE void max_place(const Window& w, const Window::Places& p, const T* x, T* y,
                               std::uint16_t* winner) {
  typename Wide<kLanes>::Value most, each;
  typename Wide<kLanes>::Whole places = {};
  places += p.first;
  load_lanes<kLanes>(x + p.first_input, most);
  p.visit(w, [&](std::int64_t from, std::int32_t place) LOCKSTEP_INLINED {
    load_lanes<kLanes>(x + from, each);
    take_greater(each, place, most, places);
  });
  store_lanes<kLanes>(most, y);
  for (int i = 0; i < kLanes; ++i) winner[i] = static_cast<std::uint16_t>(places[i]);
}
template <int kLanes, class T>
LOCKSTEP_INLINE void max_place_backward(const Window& w, const Window::Places& p, const T* dy,
                                        const std::uint16_t* winner, T* dx) {
  typename Wide<kLanes>::Value d, sum;
  typename Wide<kLanes>::Whole places = {};
  load_lanes<kLanes>(dy, d);
  for (int i = 0; i < kLanes; ++i) places[i] = winner[i];
  p.visit(w, [&](std::int64_t from, std::int32_t place) LOCKSTEP_INLINED {
    load_lanes<kLanes>(dx + from, sum);
    sum += places == place ? d : 0.0F;
    store_lanes<kLanes>(sum, dx + from);
  });
}

/// Calls body(first output, first channel, places, number of channels as a constant) for every output place,
/// as many channels at a time as a vector holds, what is left in smaller ones.
template <class Body>
LOCKSTEP_INLINE void visit_channels(const Window& w, const Body& body) {
  on_vectors(16, [&](auto lanes) LOCKSTEP_INLINED {
    w.visit_outputs([&](std::int64_t to, const Window::Places& places) LOCKSTEP_INLINED {
      std::int64_t c = 0;
      const auto take = [&](auto width) LOCKSTEP_INLINED {
        for (; c + width.value <= w.channels; c += width.value) body(to + c, c, places, width);
      };
      take(lanes);
      take(std::integral_constant<int, 8>{});
      take(std::integral_constant<int, 4>{});
      take(std::integral_constant<int, 1>{});
    });
  });
}

template <class T>
void max_image(const Window& w, const T* x, T* y, std::uint16_t* winner) {
  visit_channels(
      w, [&](std::int64_t to, std::int64_t c, const Window::Places& p, auto lanes)
             LOCKSTEP_INLINED { max_place<decltype(lanes)::value>(w, p, x + c, y + to, winner + to); });
}
template <class T>
void max_image_backward(const Window& w, const T* dy, const std::uint16_t* winner, T* dx) {
  visit_channels(w,
                 [&](std::int64_t to, std::int64_t c, const Window::Places& p, auto lanes) LOCKSTEP_INLINED {
                   max_place_backward<decltype(lanes)::value>(w, p, dy + to, winner + to, dx + c);
                 });
}

/// Sums in f32 scratch of one output row would be needed for bf16; windows are small, so f32 per place does.
template <class T>
LOCKSTEP_HOT_LOOP void average_image(const Window& w, const T* x, T* y, float* sums) {
  std::fill(sums, sums + w.out_count(), 0.0F);
  w.visit_outputs([&](std::int64_t to, const Window::Places& p) LOCKSTEP_INLINED {
    p.visit(w, [&](std::int64_t from, std::int32_t) LOCKSTEP_INLINED {
      LOCKSTEP_IVDEP
      for (std::int64_t c = 0; c < w.channels; ++c) sums[to + c] += widen(x[from + c]);
    });
    const float divisor = w.divisor(p);
    for (std::int64_t c = 0; c < w.channels; ++c) y[to + c] = narrow<T>(sums[to + c] / divisor);
  });
}

template <class T>
LOCKSTEP_HOT_LOOP void average_image_backward(const Window& w, const T* dy, T* dx) {
  w.visit_outputs([&](std::int64_t to, const Window::Places& p) LOCKSTEP_INLINED {
    const float share = 1.0F / w.divisor(p);
    p.visit(w, [&](std::int64_t from, std::int32_t) LOCKSTEP_INLINED {
      LOCKSTEP_IVDEP
      for (std::int64_t c = 0; c < w.channels; ++c)
        dx[from + c] = narrow<T>(widen(dx[from + c]) + widen(dy[to + c]) * share);
    });
  });
}

/// A part of one image that can be pooled like an image of its own, and its first input and output elements.
struct Slab {
  Window window;
  std::int64_t input = 0, output = 0;
};

/// Cuts the outermost axis if the windows do not overlap along it, so that one large image has work for all
/// threads and its gradient is cleared in the cache.
std::vector<Slab> slabs_of(const Window& image) {
  constexpr std::int64_t kSlabElements = 32768;
  PoolAxis Window::*const outer =
      image.deep.size > 1 || image.deep.out_size > 1 ? &Window::deep : &Window::down;
  const PoolAxis axis = image.*outer;
  if (axis.kernel > axis.stride || image.in_count() < 2 * kSlabElements) return {{image}};
  const std::int64_t input_line = image.in_count() / axis.size,
                     output_line = image.out_count() / axis.out_size;
  const Cut parts = cut(axis.out_size, kSlabElements / (input_line * axis.stride), axis.out_size);
  std::vector<Slab> slabs;
  for (std::int64_t i = 0; i < parts.pieces; ++i) {
    const PoolAxis::Range first = axis.clip(parts.first(i));
    const std::int64_t end = i + 1 < parts.pieces ? axis.clip(parts.first(i + 1)).first : axis.size;
    Slab& slab = slabs.emplace_back(Slab{image, first.first * input_line, parts.first(i) * output_line});
    slab.window.*
        outer = {end - first.first, parts.size(i), axis.kernel, axis.stride, first.first - first.start};
  }
  return slabs;
}

template <class T>
class PoolKernel : public CpuKernel {
 public:
  PoolKernel(const Site& site, const Window& window)
      : CpuKernel(site), window_(window), slabs_(slabs_of(window)) {}
  [[nodiscard]] bool backward_needs_input(int) const override { return false; }
  [[nodiscard]] bool backward_needs_output() const override { return false; }

 protected:
  [[nodiscard]] std::int64_t outputs() const { return window_.images * window_.out_count(); }
  /// Calls body(window, first input element, first output element) for the slabs of all images.
  template <class Body>
  void for_slabs(const Body& body) const {
    parallel_for(threads(), window_.images * std::ssize(slabs_), [&](std::int64_t task) {
      const std::int64_t image = task / std::ssize(slabs_);
      const Slab& slab = slabs_[static_cast<std::size_t>(task) % slabs_.size()];
      body(slab.window, image * window_.in_count() + slab.input, image * window_.out_count() + slab.output);
    });
  }
  [[nodiscard]] T* cleared_gradient(const Window& w, std::int64_t first) const {
    T* dx = in_gradient<T>() + first;
    if (!adds()) std::fill(dx, dx + w.in_count(), T(0.0F));
    return dx;
  }

 private:
  Window window_;
  std::vector<Slab> slabs_;
};

template <class T>
class MaxPoolKernel final : public PoolKernel<T> {
 public:
  explicit MaxPoolKernel(const Site& site)
      : PoolKernel<T>(site,
                      window_of(std::get<MaxPool>(site.request.node->spec), site.input(), site.output())) {}
  [[nodiscard]] std::size_t saved_bytes() const override {
    return static_cast<std::size_t>(this->outputs()) * sizeof(std::uint16_t);
  }

 private:
  [[nodiscard]] std::uint16_t* winners() const { return this->template saved<std::uint16_t>(); }
  void run_forward(const Pass&) override {
    this->for_slabs([&](const Window& w, std::int64_t from, std::int64_t to) {
      max_image(w, this->template in<T>() + from, this->template out<T>() + to, winners() + to);
    });
  }
  void run_backward(const Pass&) override {
    if (this->template in_gradient<T>() == nullptr) return;
    this->for_slabs([&](const Window& w, std::int64_t from, std::int64_t to) {
      max_image_backward(w, this->template out_gradient<T>() + to, winners() + to,
                         this->cleared_gradient(w, from));
    });
  }
};

template <class T>
class AveragePoolKernel final : public PoolKernel<T> {
 public:
  AveragePoolKernel(const Site& site, const Window& window) : PoolKernel<T>(site, window) {}
  [[nodiscard]] std::size_t workspace_bytes() const override { return float_bytes(this->outputs()); }

 private:
  void run_forward(const Pass&) override {
    this->for_slabs([&](const Window& w, std::int64_t from, std::int64_t to) {
      vectorised<average_image<T>>(w, this->template in<T>() + from, this->template out<T>() + to,
                                   this->template workspace<float>() + to);
    });
  }
  void run_backward(const Pass&) override {
    if (this->template in_gradient<T>() == nullptr) return;
    this->for_slabs([&](const Window& w, std::int64_t from, std::int64_t to) {
      vectorised<average_image_backward<T>>(w, this->template out_gradient<T>() + to,
                                            this->cleared_gradient(w, from));
    });
  }
};

/// One window that covers the image.
Window global_window(const Shape& in) {
  return window_of(AveragePool{.kernel = spatial_extents(in)}, in, {in[0], in[1]});
}

}  // namespace

std::unique_ptr<Kernel> make_max_pool(const Site& site) { return make_typed<MaxPoolKernel>(site); }

std::unique_ptr<Kernel> make_average_pool(const Site& site) {
  const auto& op = std::get<AveragePool>(site.request.node->spec);
  return make_typed<AveragePoolKernel>(site, window_of(op, site.input(), site.output()));
}

std::unique_ptr<Kernel> make_global_pool(const Site& site) {
  return make_typed<AveragePoolKernel>(site, global_window(site.input()));
}

}  // namespace lockstep::models::cpu
