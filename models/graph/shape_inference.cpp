// One overload of `shape_of` per operation: checks the input shapes, returns the output shape.
#include "models/graph/shape_inference.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <variant>

#include "core/error.h"
#include "models/ops/box_cells.h"
#include "models/ops/spatial.h"

namespace lockstep::models {
namespace {

/// The node under inference: where errors get their words from.
struct Site {
  const std::string& node;
  const char* op;
  std::span<const Shape> inputs;

  [[noreturn]] void refuse(const std::string& why, const std::string& hint = {}) const {
    throw Error(Fault::config, fmt::format("node '{}' ({}): {}", node, op, why), hint);
  }
  void expect(bool holds, const std::string& why, const std::string& hint = {}) const {
    if (!holds) refuse(why, hint);
  }
  void expect_inputs(std::size_t count) const {
    expect(inputs.size() == count, fmt::format("expected {} input(s), got {}", count, inputs.size()));
  }
  /// Input 0, checked to have `rank` axes.
  const Shape& only(int rank, const char* axes) const {
    expect_inputs(1);
    expect(inputs[0].rank() == rank,
           fmt::format("expected an input of shape {}, got {}", axes, inputs[0].text()));
    return inputs[0];
  }
  const Shape& image() const { return only(4, "[N, C, H, W]"); }
  const Shape& volume() const { return only(5, "[N, C, D, H, W]"); }
  const Shape& image_or_volume() const {
    return !inputs.empty() && inputs[0].rank() > 4 ? volume() : image();
  }
};

/// Another list than the kernel's length must be all `neutral`, as the defaults for two axes mostly are.
void check_axes(const Site& site, const PerAxis& kernel, const PerAxis& values, std::int64_t neutral) {
  site.expect(values.size() == kernel.size() || std::ranges::count(values, neutral) == std::ssize(values),
              fmt::format("[{}] needs one value for each of the kernel's {} axes", fmt::join(values, ", "),
                          kernel.size()));
}

/// The window of `op` along all spatial axes of its input, both checked.
template <class Op>
Sliding checked_window(const Op& op, const Site& site) {
  const std::size_t axes = op.kernel.size();
  site.expect(axes >= 1 && axes <= kVolumeAxes, fmt::format("a kernel has 1, 2 or 3 axes, not {}", axes));
  const Shape& x = axes == kVolumeAxes ? site.volume() : site.image();
  site.expect(axes > 1 || x[2] == 1,
              fmt::format("expected an input of shape [N, C, 1, L], got {}", x.text()));
  check_axes(site, op.kernel, op.stride, 1);
  check_axes(site, op.kernel, op.padding, 0);
  if constexpr (requires { op.dilation; }) check_axes(site, op.kernel, op.dilation, 1);
  const Sliding w = sliding_of(op, spatial_extents(x).size());
  for (std::size_t i = 0; i < w.kernel.size(); ++i) {
    site.expect(w.kernel[i] > 0 && w.stride[i] > 0 && w.padding[i] >= 0 && w.dilation[i] > 0,
                fmt::format("kernel {}, stride {}, padding {}, dilation {}: all but padding must be positive",
                            w.kernel[i], w.stride[i], w.padding[i], w.dilation[i]));
  }
  return w;
}

/// The spatial extents of the output.
PerAxis slide(const Site& site, const Sliding& w) {
  PerAxis extents = spatial_extents(site.inputs[0]);
  for (std::size_t i = 0; i < extents.size(); ++i) {
    const auto places = window_places(extents[i], w.kernel[i], w.stride[i], w.padding[i], w.dilation[i]);
    site.expect(places > 0,
                fmt::format("kernel size {} (dilation {}) does not fit input size {} with padding {}",
                            w.kernel[i], w.dilation[i], extents[i], w.padding[i]),
                "use larger inputs, fewer downsampling stages or more padding");
    extents[i] = places;
  }
  return extents;
}

void check_groups(const Site& site, std::int64_t in, std::int64_t out, std::int64_t groups) {
  site.expect(out > 0, fmt::format("out_channels must be positive, got {}", out));
  site.expect(groups > 0 && in % groups == 0 && out % groups == 0,
              fmt::format("{} groups do not divide {} input and {} output channels", groups, in, out));
}

Shape shape_of(const Conv2d& op, const Site& site) {
  const Sliding window = checked_window(op, site);
  const Shape& x = site.inputs[0];
  check_groups(site, x[1], op.out_channels, op.groups);
  return spatial_shape(x[0], op.out_channels, slide(site, window));
}

Shape shape_of(const ConvTranspose2d& op, const Site& site) {
  const Sliding w = checked_window(op, site);
  const Shape& x = site.inputs[0];
  check_groups(site, x[1], op.out_channels, op.groups);
  check_axes(site, op.kernel, op.output_padding, 0);
  PerAxis extents = spatial_extents(x);
  const PerAxis extra = last_axes(op.output_padding, extents.size(), 0);
  for (std::size_t i = 0; i < extents.size(); ++i) {
    site.expect(extra[i] >= 0 && extra[i] < std::max(w.stride[i], w.dilation[i]),
                fmt::format("output_padding {} must be less than stride or dilation", extra[i]));
    extents[i] =
        (extents[i] - 1) * w.stride[i] - 2 * w.padding[i] + w.dilation[i] * (w.kernel[i] - 1) + extra[i] + 1;
    site.expect(extents[i] > 0, fmt::format("padding {} leaves no output for {}", w.padding[i], x.text()));
  }
  return spatial_shape(x[0], op.out_channels, extents);
}

Shape shape_of(const BatchNorm& op, const Site& site) {
  site.expect_inputs(1);
  const Shape& x = site.inputs[0];
  site.expect(
      is_spatial(x) || x.rank() == 2,
      fmt::format("expected an input of shape [N, C, H, W], [N, C, D, H, W] or [N, C], got {}", x.text()));
  site.expect(op.epsilon > 0, "epsilon must be positive");
  return x;
}

Shape normalised_rows(const Site& site, float epsilon) {
  site.expect_inputs(1);
  site.expect(site.inputs[0].rank() >= 2 && epsilon > 0,
              fmt::format("expected at least two dimensions and a positive epsilon, got shape {}",
                          site.inputs[0].text()));
  return site.inputs[0];
}
Shape shape_of(const LayerNorm& op, const Site& site) { return normalised_rows(site, op.epsilon); }
Shape shape_of(const RmsNorm& op, const Site& site) { return normalised_rows(site, op.epsilon); }

Shape replace_last(const Shape& shape, std::int64_t extent) {
  auto extents = shape.extents();
  extents.back() = extent;
  return Shape(std::move(extents));
}

Shape shape_of(const Linear& op, const Site& site) {
  site.expect_inputs(1);
  site.expect(
      site.inputs[0].rank() >= 2 && op.out_features > 0,
      fmt::format("expected an input of shape [..., features] and a positive out_features, got {} and {}",
                  site.inputs[0].text(), op.out_features),
      "flatten images before a linear layer");
  return replace_last(site.inputs[0], op.out_features);
}

Shape same_shape(const Site& site) {
  site.expect_inputs(1);
  return site.inputs[0];
}
Shape shape_of(const Relu&, const Site& site) { return same_shape(site); }
Shape shape_of(const LeakyRelu&, const Site& site) { return same_shape(site); }
Shape shape_of(const Gelu&, const Site& site) { return same_shape(site); }
Shape shape_of(const SquaredRelu&, const Site& site) { return same_shape(site); }
Shape shape_of(const SoftCap& op, const Site& site) {
  site.expect(op.cap > 0, fmt::format("cap {} must be positive", op.cap));
  return same_shape(site);
}
Shape shape_of(const Dropout& op, const Site& site) {
  site.expect(op.rate >= 0 && op.rate < 1, fmt::format("dropout probability {} is not in [0, 1)", op.rate));
  return same_shape(site);
}

template <class Pool>
Shape pooled(const Pool& op, const Site& site) {
  const Sliding w = checked_window(op, site);
  for (std::size_t i = 0; i < w.kernel.size(); ++i) {
    site.expect(w.padding[i] < w.kernel[i],
                fmt::format("padding {} must be less than the kernel size {}", w.padding[i], w.kernel[i]));
  }
  return spatial_shape(site.inputs[0][0], site.inputs[0][1], slide(site, w));
}
Shape shape_of(const MaxPool& op, const Site& site) {
  constexpr std::int64_t kLargestWindow = 1 << 16;  // kernels save the position of the maximum in 16 bits
  const Shape y = pooled(op, site);
  site.expect(product_of(op.kernel) <= kLargestWindow,
              fmt::format("a window has at most {} elements, not {}", kLargestWindow, product_of(op.kernel)),
              "pool twice with smaller windows");
  return y;
}
Shape shape_of(const AveragePool& op, const Site& site) { return pooled(op, site); }
Shape shape_of(const GlobalAveragePool&, const Site& site) {
  const Shape& x = site.image_or_volume();
  return {x[0], x[1]};
}

Shape shape_of(const Embedding& op, const Site& site) {
  const Shape& ids = site.only(2, "[N, T]");
  site.expect(op.vocabulary > 0 && op.width > 0,
              fmt::format("vocabulary {} and width {} must be positive", op.vocabulary, op.width));
  return {ids[0], ids[1], op.width};
}

Shape shape_of(const PositionEmbedding& op, const Site& site) {
  const Shape& x = site.only(3, "[N, T, C]");
  site.expect(x[1] <= op.context,
              fmt::format("sequence length {} exceeds the context length {}", x[1], op.context),
              "increase the model's context length, or use shorter sequences");
  return x;
}

/// Queries, keys and values, one after another.
const Shape& joined_heads(const Site& site, std::int64_t heads) {
  const Shape& x = site.only(3, "[N, T, 3C]");
  site.expect(heads > 0 && x[2] % (3 * heads) == 0,
              fmt::format("shape {} cannot be split into q, k and v for {} heads", x.text(), heads),
              "make the width a multiple of the number of heads");
  return x;
}

Shape shape_of(const RotaryPositions& op, const Site& site) {
  const Shape& x = joined_heads(site, op.heads);
  const std::int64_t depth = x[2] / (3 * op.heads);
  site.expect(op.turning >= 0 && op.turning <= depth && op.turning % 2 == 0,
              fmt::format("the rotary dimension {} must be even and between 0 and the head dimension {}",
                          op.turning, depth));
  site.expect(op.base > 0 && op.epsilon > 0, "base and epsilon must be positive");
  return x;
}

Shape shape_of(const CausalAttention& op, const Site& site) {
  const Shape& x = joined_heads(site, op.heads);
  site.expect(op.dropout >= 0 && op.dropout < 1, fmt::format("dropout {} is not in [0, 1)", op.dropout));
  return {x[0], x[1], x[2] / 3};
}

Shape shape_of(const Add&, const Site& site) {
  site.expect_inputs(2);
  site.expect(site.inputs[0] == site.inputs[1],
              fmt::format("shapes {} and {} differ", site.inputs[0].text(), site.inputs[1].text()));
  return site.inputs[0];
}

Shape shape_of(const Concat&, const Site& site) {
  site.expect(site.inputs.size() >= 2, "expected at least two inputs");
  auto extents = site.inputs[0].extents();
  site.expect(extents.size() >= 2,
              fmt::format("expected an input of shape [N, C, ...], got {}", site.inputs[0].text()));
  for (const Shape& other : site.inputs.subspan(1)) {
    auto rest = other.extents();
    site.expect(rest.size() == extents.size(), "inputs have different numbers of dimensions");
    const auto channels = rest[1];
    rest[1] = extents[1];
    site.expect(rest == extents, fmt::format("shapes {} and {} must match except in the channel dimension",
                                             site.inputs[0].text(), other.text()));
    extents[1] += channels;
  }
  return Shape(std::move(extents));
}

Shape shape_of(const ShortcutA& op, const Site& site) {
  const Shape& x = site.image_or_volume();
  site.expect(op.stride > 0, fmt::format("stride {} must be positive", op.stride));
  site.expect(op.out_channels >= x[1] && (op.out_channels - x[1]) % 2 == 0,
              fmt::format("cannot pad {} channels evenly to {}", x[1], op.out_channels),
              "use shortcut option B (a 1x1 convolution)");
  PerAxis extents = spatial_extents(x);
  for (std::int64_t& extent : extents) extent = (extent - 1) / op.stride + 1;
  return spatial_shape(x[0], op.out_channels, extents);
}

Shape shape_of(const Flatten&, const Site& site) {
  site.expect_inputs(1);
  const Shape& x = site.inputs[0];
  site.expect(x.rank() >= 1, "expected at least one dimension");
  std::int64_t rest = 1;
  for (int axis = 1; axis < x.rank(); ++axis) rest *= x[axis];
  return {x[0], rest};
}

Shape shape_of(const Resize& op, const Site& site) {
  const Shape& x = site.image();
  site.expect(op.scale > 0, fmt::format("scale {} must be positive", op.scale));
  return {x[0], x[1], x[2] * op.scale, x[3] * op.scale};
}

/// The builder appends the weight's shape as a second input: [vocabulary, width].
Shape shape_of(const TiedLinear&, const Site& site) {
  site.expect_inputs(2);
  const Shape& x = site.inputs[0];
  const Shape& weight = site.inputs[1];
  site.expect(x.rank() >= 2 && x[x.rank() - 1] == weight[1],
              fmt::format("the last dimension of {} must equal the embedding width {}", x.text(), weight[1]));
  return replace_last(x, weight[0]);
}

Shape shape_of(const BoxDecode& op, const Site& site) {
  const Shape& x = site.image();
  site.expect(x[1] > boxes::kFirstClass,
              fmt::format("expected {} channels and one per class, got {}", boxes::kFirstClass, x.text()));
  site.expect(op.grid.stride > 0 && op.grid.anchor > 0, "stride and anchor must be positive");
  return {x[0], boxes::kCorners + x[1] - boxes::kFirstClass, x[2] * x[3]};
}

template <class Loss>
Shape loss_rows(const Loss& op, const Site& site) {
  site.expect_inputs(2);
  const Shape wanted = target_shape(op, site.inputs[0], site.node);
  site.expect(site.inputs[1] == wanted,
              fmt::format("a prediction of shape {} needs a target of shape {}, got {}",
                          site.inputs[0].text(), wanted.text(), site.inputs[1].text()));
  return std::is_same_v<Loss, SoftmaxCrossEntropy> ? Shape{wanted.count()} : Shape{site.inputs[0][0]};
}
Shape shape_of(const SoftmaxCrossEntropy& op, const Site& site) {
  site.expect(op.label_smoothing >= 0 && op.label_smoothing < 1,
              fmt::format("label_smoothing {} is not in [0, 1)", op.label_smoothing));
  const Shape rows = loss_rows(op, site);
  const std::int64_t classes = site.inputs[0].count() / std::max<std::int64_t>(rows[0], 1);
  site.expect(op.class_weights.empty() || std::ssize(op.class_weights) == classes,
              fmt::format("class_weights has {} values for {} classes", op.class_weights.size(), classes),
              "give one weight per class, in the order of the labels");
  return rows;
}
Shape shape_of(const BinaryCrossEntropy& op, const Site& site) { return loss_rows(op, site); }
Shape shape_of(const BoxLoss& op, const Site& site) {
  site.expect(op.rows > 0, "the target needs at least one row");
  return loss_rows(op, site);
}
Shape shape_of(const MeanSquaredError& op, const Site& site) { return loss_rows(op, site); }
Shape shape_of(const SmoothL1& op, const Site& site) {
  site.expect(op.beta > 0, fmt::format("beta {} must be positive", op.beta));
  return loss_rows(op, site);
}

}  // namespace

Shape infer_shape(const OpSpec& spec, std::span<const Shape> inputs, const std::string& node) {
  const Site site{node, op_name(spec), inputs};
  return std::visit([&](const auto& op) { return shape_of(op, site); }, spec);
}

std::int64_t window_places(std::int64_t extent, std::int64_t kernel, std::int64_t stride,
                           std::int64_t padding, std::int64_t dilation) noexcept {
  const std::int64_t room = extent + 2 * padding - dilation * (kernel - 1) - 1;
  return room < 0 ? 0 : room / stride + 1;
}

}  // namespace lockstep::models
