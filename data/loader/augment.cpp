#include "data/loader/augment.h"

#include <algorithm>
#include <cmath>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/random.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kDepthAxis = 0, kHeightAxis = 1, kWidthAxis = 2;

/// Draws of one sample's view.
enum Draw : std::uint64_t { kMirror, kTop, kLeft, kFirstTry };
constexpr std::uint64_t kDrawsPerTry = 4;
/// Shapes tried before the largest centred one is taken, as in torchvision's RandomResizedCrop.
constexpr std::uint64_t kTries = 10;

double between(const RandomSource& random, std::uint64_t draw, double low, double high) {
  return low + (high - low) * static_cast<double>(random.uniform(draw));
}

std::int64_t offset_within(const RandomSource& random, std::uint64_t draw, std::int64_t room) {
  return static_cast<std::int64_t>(random.below(draw, static_cast<std::uint64_t>(room) + 1));
}

void set_window(AxisTransform& axis, std::int64_t start, std::int64_t length) {
  axis.start = start;
  axis.length = length;
}

/// Such as the height of signals stored as [C, 1, L]. Padding it would leave nothing of most samples.
bool is_single_pixel(const AxisTransform& axis) { return axis.stored == 1 && axis.output == 1; }

std::string sides_text(const Shape& sides) { return fmt::format("{}", fmt::join(sides.extents(), " x ")); }

}  // namespace

Augment::Augment(const AugmentOptions& options, PlaneSize stored, PlaneSize output)
    : Augment(options, {Shape{stored.height, stored.width}, Shape{output.height, output.width}}) {}

Augment::Augment(const AugmentOptions& options, const SpatialSizes& sizes)
    : options_(options), first_axis_(3 - sizes.stored.extents().size()) {
  options_.flip = options.flip || options.flip_axes[kWidthAxis];
  const std::int64_t room = options.crop == Crop::padded ? 2 * options.padding : 0;
  for (std::size_t i = first_axis_; i < 3; ++i) {
    AxisTransform& axis = centred_.axes[i];
    axis.stored = sizes.stored.extents()[i - first_axis_];
    axis.output = sizes.output.extents()[i - first_axis_];
    axis.border = options.periodic[i] ? Border::wrap : options.reflect ? Border::reflect : Border::constant;
    if ((options.crop != Crop::resized || i == kDepthAxis) && axis.output > axis.stored + room) {
      throw Error(Fault::config,
                  fmt::format("data.size {} is larger than the stored images of {}", sides_text(sizes.output),
                              sides_text(sizes.stored)),
                  i == kDepthAxis ? "reduce data.size or data.crop_size: the depth of a volume is not resized"
                                  : "reduce data.size, set data.crop to resized, or import larger images");
    }
    if (room > 0 && axis.border == Border::reflect && options.padding >= axis.stored &&
        !is_single_pixel(axis)) {
      throw Error(Fault::config,
                  fmt::format("data.crop_padding {} is too large for reflection padding of {} images",
                              options.padding, sides_text(sizes.stored)),
                  "reduce data.crop_padding, or set data.crop_border to zeros");
    }
  }
  centre(centred_);
}

/// The middle of the image; enlarged later when the image is smaller than the output.
void Augment::centre(Transform& transform) const {
  double scale = 1;
  for (const AxisTransform& axis : std::span(transform.axes).subspan(kHeightAxis))
    scale = std::min(scale, static_cast<double>(axis.stored) / static_cast<double>(axis.output));
  for (std::size_t i = first_axis_; i < 3; ++i) {
    AxisTransform& axis = transform.axes[i];
    const std::int64_t length =
        i == kDepthAxis ? axis.output
                        : std::max<std::int64_t>(1, std::llround(scale * static_cast<double>(axis.output)));
    set_window(axis, (axis.stored - length) / 2 / options_.alignment * options_.alignment, length);
  }
}

bool Augment::pads() const {
  const auto is_constant = [](const AxisTransform& axis) { return axis.border == Border::constant; };
  return options_.crop == Crop::padded && options_.padding > 0 &&
         std::ranges::any_of(std::span(centred_.axes).subspan(first_axis_), is_constant);
}

bool Augment::fits_device() const {
  const auto is_whole = [](const AxisTransform& axis) { return axis.output == axis.stored; };
  return first_axis_ == kHeightAxis && options_.crop != Crop::resized && !options_.pad_with_mean &&
         !options_.flip_axes[kHeightAxis] && !options_.periodic[kHeightAxis] &&
         !options_.periodic[kWidthAxis] && (options_.random || std::ranges::all_of(centred_.axes, is_whole));
}

/// Keeps the centre crop if no shape fits.
void Augment::resize_randomly(std::uint64_t sample_number, Transform& transform) const {
  const RandomSource random(options_.seed, "augment", sample_number);
  auto& [depth, height, width] = transform.axes;
  depth.start = offset_within(RandomSource(options_.seed, "augment depth", sample_number), 0,
                              depth.stored - depth.output);
  const auto area = static_cast<double>(height.stored * width.stored);
  for (std::uint64_t attempt = 0; attempt < kTries; ++attempt) {
    const std::uint64_t draw = kFirstTry + attempt * kDrawsPerTry;
    const double part = area * between(random, draw, options_.least_area, options_.most_area);
    const double ratio =
        std::exp(between(random, draw + 1, std::log(options_.least_ratio), std::log(options_.most_ratio)));
    const PlaneSize size = first_axis_ == kWidthAxis ? PlaneSize{1, std::llround(part)}
                                                     : PlaneSize{std::llround(std::sqrt(part / ratio)),
                                                                 std::llround(std::sqrt(part * ratio))};
    if (size.height < 1 || size.width < 1 || size.height > height.stored || size.width > width.stored)
      continue;
    set_window(height, offset_within(random, draw + 2, height.stored - size.height), size.height);
    set_window(width, offset_within(random, draw + 3, width.stored - size.width), size.width);
    return;
  }
}

bool Augment::flips(std::size_t axis, std::uint64_t sample_number, const Turn& turn) const {
  if (axis != kWidthAxis)
    return options_.flip_axes[axis] &&
           RandomSource(options_.seed, "flip", sample_number).uniform(axis) < 0.5F;
  if (!options_.flip) return false;
  if (!options_.alternate)
    return RandomSource(options_.seed, "augment", sample_number).uniform(kMirror) < 0.5F;
  const RandomSource first(options_.seed, "first flip", static_cast<std::uint64_t>(turn.image));
  return (first.uniform(0) < 0.5F) == (turn.epoch % 2 == 0);
}

View Augment::view(std::uint64_t sample_number, const Turn& turn) const {
  constexpr std::array<std::uint64_t, 3> kStartDraws{kFirstTry, kTop, kLeft}, kHoleDraws{2, 0, 1};
  View view{centred_};
  if (!options_.random) return view;
  if (options_.crop == Crop::resized) resize_randomly(sample_number, view.transform);
  const RandomSource random(options_.seed, "augment", sample_number);
  for (std::size_t i = first_axis_; i < 3; ++i) {
    AxisTransform& axis = view.transform.axes[i];
    axis.flipped = flips(i, sample_number, turn);
    if (options_.crop == Crop::padded && !is_single_pixel(axis)) {
      const std::int64_t room = axis.stored + 2 * options_.padding - axis.output;
      set_window(axis, offset_within(random, kStartDraws[i], room) - options_.padding, axis.output);
    }
    if (options_.periodic[i])
      axis.start = offset_within(RandomSource(options_.seed, "shift", sample_number), i, axis.stored - 1);
    if (options_.cutout > 0) {
      const RandomSource middle(options_.seed, "cutout", sample_number);
      view.hole[i] = offset_within(middle, kHoleDraws[i], axis.output - 1) - options_.cutout / 2;
    }
  }
  return view;
}

ImageView Augment::stored_view(const View& view, std::int64_t image) const {
  const auto& axes = view.transform.axes;
  return {.image = static_cast<std::int32_t>(image),
          .top = static_cast<std::int32_t>(axes[kHeightAxis].start),
          .left = static_cast<std::int32_t>(axes[kWidthAxis].start),
          .mirrored = axes[kWidthAxis].flipped ? 1 : 0,
          .hole_top = static_cast<std::int32_t>(view.hole[kHeightAxis]),
          .hole_left = static_cast<std::int32_t>(view.hole[kWidthAxis])};
}

void Augment::blank(const View& view, float* channel) const {
  if (!options_.random || options_.cutout == 0) return;
  const auto& axes = view.transform.axes;
  VolumeSize low{}, high{};
  for (std::size_t i = 0; i < 3; ++i) {
    low[i] = std::max<std::int64_t>(0, view.hole[i]);
    high[i] = std::min(view.hole[i] + options_.cutout, axes[i].output);
  }
  for (std::int64_t plane = low[kDepthAxis]; plane < high[kDepthAxis]; ++plane) {
    for (std::int64_t row = low[kHeightAxis]; row < high[kHeightAxis]; ++row) {
      float* line = channel + (plane * axes[kHeightAxis].output + row) * axes[kWidthAxis].output;
      std::fill(line + low[kWidthAxis], line + high[kWidthAxis], 0.0F);
    }
  }
}

void Augment::apply(const View& view, const float* planes, const Normalisation& normalisation,
                    float* into) const {
  std::vector<float> padding(normalisation.scale.size(), 0.0F);
  for (std::size_t channel = 0; options_.pad_with_mean && channel < padding.size(); ++channel)
    padding[channel] = -normalisation.offset[channel] / normalisation.scale[channel];
  view.transform.apply(planes, padding, into);
  const auto& [depth, height, width] = view.transform.axes;
  const auto pixels = static_cast<std::size_t>(depth.output * height.output * width.output);
  normalise(normalisation, {into, pixels * padding.size()});
  for (std::size_t channel = 0; channel < padding.size(); ++channel) blank(view, into + channel * pixels);
}

}  // namespace lockstep::data
