// Convolution and its adjoint. A convolution is a set of taps: triples (output element, input element,
// weight). Forward, weight gradient and input gradient are the same loop over taps with the roles exchanged,
// and a transposed convolution is the convolution from its output to its input run backwards.

#include "models/ops/reference/kernel_base.h"
#include "models/ops/reference/kernels.h"

namespace lockstep::models::reference {
namespace {

struct Geometry {
  template <class Op>
  Geometry(const Op& op, const Shape& from, const Shape& to)
      : in(from),
        out(to),
        source(volume_extents(from)),
        target(volume_extents(to)),
        window(sliding_of(op)),
        groups(op.groups) {}

  Shape in, out;           ///< of the convolution
  PerAxis source, target;  ///< their depth, height and width
  Sliding window;
  std::int64_t groups;
};

/// Calls tap(out, in, weight) with flat indices for the axes from `kAxis` on; the arguments are the flat
/// indices over the axes before it.
template <std::size_t kAxis, class Tap>
void taps_along(const Geometry& g, std::int64_t out, std::int64_t in, std::int64_t weight, Tap& tap) {
  if constexpr (kAxis == kVolumeAxes) {
    tap(out, in, weight);
  } else {
    const std::int64_t outputs = g.target[kAxis], inputs = g.source[kAxis], kernel = g.window.kernel[kAxis];
    const std::int64_t stride = g.window.stride[kAxis], dilation = g.window.dilation[kAxis];
    for (std::int64_t to = 0, first = -g.window.padding[kAxis]; to < outputs; ++to, first += stride) {
      for (std::int64_t k = 0, from = first; k < kernel; ++k, from += dilation) {
        if (from >= 0 && from < inputs)
          taps_along<kAxis + 1>(g, out * outputs + to, in * inputs + from, weight * kernel + k, tap);
      }
    }
  }
}

template <class Tap>
void taps_of_channels(const Geometry& g, std::int64_t sample, std::int64_t out_channel, std::int64_t depth,
                      Tap& tap) {
  const std::int64_t in_per_group = g.in[1] / g.groups;
  const std::int64_t in_channel = out_channel / (g.out[1] / g.groups) * in_per_group + depth;
  taps_along<0>(g, sample * g.out[1] + out_channel, sample * g.in[1] + in_channel,
                out_channel * in_per_group + depth, tap);
}

template <class Tap>
void for_each_tap(const Geometry& g, Tap tap) {
  for (std::int64_t sample = 0; sample < g.out[0]; ++sample) {
    for (std::int64_t channel = 0; channel < g.out[1]; ++channel) {
      for (std::int64_t depth = 0; depth < g.in[1] / g.groups; ++depth) {
        taps_of_channels(g, sample, channel, depth, tap);
      }
    }
  }
}

/// Calls each(element, channel) for every element of an image tensor.
template <class Each>
void for_each_channel(const Shape& image, Each each) {
  const std::int64_t plane = pixels_of(image);
  for (std::int64_t i = 0; i < image.count(); ++i) each(i, i / plane % image[1]);
}

template <class T>
class ConvKernel final : public ReferenceKernel<T> {
 public:
  ConvKernel(const Conv2d& op, const KernelRequest& request)
      : ReferenceKernel<T>(request), geometry_(op, this->shape(), this->output_shape()), bias_(op.bias) {}
  ConvKernel(const ConvTranspose2d& op, const KernelRequest& request)
      : ReferenceKernel<T>(request),
        geometry_(op, this->output_shape(), this->shape()),
        bias_(op.bias),
        transposed_(true) {}
  [[nodiscard]] bool backward_needs_output() const override { return false; }

 private:
  /// Calls tap(element of y, element of x, weight).
  template <class Tap>
  void for_each_own_tap(Tap tap) const {
    if (!transposed_) return for_each_tap(geometry_, tap);
    for_each_tap(geometry_, [=](auto out, auto in, auto weight) { tap(in, out, weight); });
  }
  void compute() override {
    const T *x = this->x(), *w = this->parameter(0);
    T* y = this->y();
    for_each_channel(this->output_shape(),
                     [&](auto i, auto channel) { y[i] = bias_ ? this->parameter(1)[channel] : T{0}; });
    for_each_own_tap([=](auto out, auto in, auto weight) { y[out] += w[weight] * x[in]; });
  }
  void differentiate() override {
    const T *x = this->x(), *w = this->parameter(0), *dy = this->dy();
    T *dx = this->dx(), *dw = this->parameter_gradient(0);
    for_each_own_tap([=](auto out, auto in, auto weight) {
      dx[in] += w[weight] * dy[out];
      dw[weight] += x[in] * dy[out];
    });
    if (!bias_) return;
    T* db = this->parameter_gradient(1);
    for_each_channel(this->output_shape(), [&](auto i, auto channel) { db[channel] += dy[i]; });
  }

  Geometry geometry_;
  bool bias_;
  bool transposed_ = false;
};

}  // namespace

LOCKSTEP_REFERENCE_KERNEL(Conv2d, ConvKernel);
LOCKSTEP_REFERENCE_KERNEL(ConvTranspose2d, ConvKernel);

}  // namespace lockstep::models::reference
