#include "data/loader/sample_views.h"

#include <algorithm>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/grid.h"
#include "data/loader/move_boxes.h"
#include "data/schema/layout.h"

namespace lockstep::data {
namespace {

AugmentOptions augment_options(const Options& settings, const AssemblerOptions& how) {
  const std::string crop = settings.text("crop");
  const Options resized = settings.used_if(crop == "resized", "data.crop is not resized");
  const Options padded = settings.used_if(crop == "padded", "data.crop is not padded");
  const bool flips = settings.boolean("flip") || !settings.integers("flip_axes").empty();
  const auto area = resized.reals("crop_scale");
  const auto ratio = resized.reals("crop_ratio");
  if (area.size() != 2 || ratio.size() != 2 || !(area[0] > 0 && area[0] <= area[1] && area[1] <= 1) ||
      !(ratio[0] > 0 && ratio[0] <= ratio[1])) {
    throw Error(Fault::config,
                fmt::format("{} and {} must each be a valid range [min, max]", settings.where("crop_scale"),
                            settings.where("crop_ratio")),
                "use, for example, [0.08, 1] and [0.75, 1.3333]");
  }
  return {.crop = crop == "padded"    ? Crop::padded
                  : crop == "resized" ? Crop::resized
                                      : Crop::none,
          .padding = padded.integer("crop_padding"),
          .reflect = padded.text("crop_border") == "reflect",
          .pad_with_mean = padded.text("crop_border") == "mean",
          .least_area = area[0],
          .most_area = area[1],
          .least_ratio = ratio[0],
          .most_ratio = ratio[1],
          .flip = settings.boolean("flip"),
          .alternate = settings.used_if(flips, "nothing is flipped").text("flip_order") == "alternating",
          .cutout = settings.integer("cutout"),
          .random = how.train,
          .seed = how.seed,
          .alignment = settings.integer("downsample")};
}

/// The axes that a setting lists, indexed like VolumeSize.
std::array<bool, 3> listed_axes(const Options& settings, const char* key, const Shape& stored) {
  std::array<bool, 3> listed{};
  const int rank = stored.rank();
  for (const std::int64_t axis : settings.integers(key)) {
    if (axis < -rank || axis >= rank)
      throw Error(Fault::config,
                  fmt::format("{} lists axis {}, but the spatial shape is {}", settings.where(key), axis,
                              stored.text()),
                  "count the spatial axes from 0, without the channel axis; -1 is the last");
    listed.at(static_cast<std::size_t>(3 + (axis < 0 ? axis : axis - rank))) = true;
  }
  return listed;
}

Shape output_size(const Options& settings, const Shape& stored) {
  const std::int64_t side = settings.integer("size");
  const auto extents = settings.integers("crop_size");
  if (extents.empty()) return side > 0 ? Shape(std::vector(stored.extents().size(), side)) : stored;
  if (side > 0)
    throw Error(Fault::config,
                fmt::format("{} and {} are both set", settings.where("size"), settings.where("crop_size")),
                "remove one of them");
  if (std::ssize(extents) == stored.rank() && std::ranges::min(extents) > 0) return Shape(extents);
  throw Error(Fault::config,
              fmt::format("{} is {}, but the spatial shape is {}", settings.where("crop_size"),
                          Shape(extents).text(), stored.text()),
              "give one positive size per spatial axis");
}

/// `shape` with the output extents of the transform as its last `axes` axes.
Shape transformed_shape(const Shape& shape, const Transform& transform, std::size_t axes) {
  std::vector<std::int64_t> extents = shape.extents();
  for (std::size_t i = 1; i <= axes; ++i) extents[extents.size() - i] = transform.axes[3 - i].output;
  return Shape(extents);
}

std::shared_ptr<const Grid> transformed_grid(Grid grid, const Transform& transform, std::size_t axes) {
  for (std::size_t i = 1; i <= axes; ++i) {
    const AxisTransform& axis = transform.axes[3 - i];
    std::vector<std::size_t> from;
    for (std::int64_t pixel = 0; pixel < axis.output; ++pixel)
      from.push_back(static_cast<std::size_t>(std::max<std::int64_t>(0, axis.source(pixel))));
    grid.reorder(grid.dimensions.size() - i, from);
  }
  return std::make_shared<Grid>(std::move(grid));
}

/// Whether `count` values may be a flattened field on the grid `stored`, or on a slightly coarser one.
bool is_flattened_field(std::int64_t count, const Shape& stored) {
  // Shorter vectors and larger factors match lists of labels or parameters too often.
  constexpr std::int64_t kLeastValues = 8, kMostFactor = 4;
  if (count < kLeastValues) return false;
  for (std::int64_t factor = 2; factor <= kMostFactor; ++factor) {
    std::int64_t cells = 1;
    for (const std::int64_t extent : stored.extents())
      cells *= extent == 1 ? 1 : extent % factor == 0 ? extent / factor : 0;
    if (count == cells) return true;
  }
  return count % stored.count() == 0;
}

/// Whether a target that is not on the grid `stored` is a label or a vector, which augmentation must not
/// move.
bool is_vector_target(const Shape& target, const Shape& stored) {
  if (target.rank() == 0) return true;
  if (target.rank() == 1) return !is_flattened_field(target.count(), stored);
  if (target.rank() < stored.rank()) return target.count() == std::ranges::max(target.extents());
  return std::all_of(target.extents().end() - stored.rank(), target.extents().end(),
                     [](std::int64_t extent) { return extent == 1; });
}

}  // namespace

std::optional<SampleViews> SampleViews::of(const Options& settings, const AssemblerOptions& options,
                                           const TensorSpec& input, const TensorSpec& target) {
  AugmentOptions augment = augment_options(settings, options);
  const auto is_listed = [&](const char* key) { return !settings.integers(key).empty(); };
  if (augment.crop == Crop::none && !augment.flip && augment.cutout == 0 && settings.integer("size") == 0 &&
      !is_listed("crop_size") && !is_listed("flip_axes") && !is_listed("shift_axes"))
    return {};
  const Shape stored = spatial_shape(input.shape, static_cast<int>(settings.integer("spatial_axes")));
  if (stored.rank() == 0 || stored.count() == 0)
    throw Error(
        Fault::config,
        fmt::format("crop, size, flip, shift and cutout need inputs with spatial axes, not '{}' {}",
                    input.name, input.shape.text()),
        "remove these settings; for signals set data.spatial_axes to 1, and for flattened images data.shape");
  augment.flip_axes = listed_axes(settings, "flip_axes", stored);
  augment.periodic = listed_axes(settings, "shift_axes", stored);
  SampleViews views(augment, {stored, output_size(settings, stored)});
  views.box_visibility_ = settings.real("box_visibility");
  if (!target.boxes) views.fit_target(input, target, stored);
  return views;
}

void SampleViews::fit_target(const TensorSpec& input, const TensorSpec& target, const Shape& stored) {
  const auto& extents = target.shape.extents();
  std::int64_t pixels = 1;
  bool fits = extents.size() >= axes_;
  for (std::size_t i = 1; fits && i <= axes_; ++i) {
    const std::int64_t extent = extents[extents.size() - i], whole = stored.extents()[axes_ - i];
    fits = extent > 0 && extent % whole == 0;
    target_factors_[3 - i] = extent / whole;
    pixels *= extent;
  }
  if (fits) target_channels_ = static_cast<std::size_t>(target.shape.count() / pixels);
  if (fits || is_vector_target(target.shape, stored)) return;
  throw Error(Fault::config,
              fmt::format("the target '{}' {} cannot be cropped, flipped or shifted with the input '{}' {}",
                          target.name, target.shape.text(), input.name, input.shape.text()),
              "store a mask or field unflattened and channels first, at the input's resolution or a multiple "
              "of it; store K values that augmentation must not change with shape [K, 1, 1, 1]");
}

View SampleViews::view(const Pick& pick, std::size_t row) const {
  return augment_.view(static_cast<std::uint64_t>(pick.first_position) + row,
                       {pick.samples[row], pick.epoch});
}

std::int64_t SampleViews::pieces_per_box() const {
  const AugmentOptions& options = augment_.options();
  const bool padded = options.crop == Crop::padded;
  std::int64_t pieces = 1;
  for (const AxisTransform& axis : std::span(augment_.centred().axes).last(2)) {
    if (axis.border == Border::wrap)
      pieces *= 1 + (padded ? (axis.output + axis.stored - 1) / axis.stored : 1);
    if (axis.border == Border::reflect && padded) pieces *= axis.output > axis.stored ? 3 : 2;
  }
  return pieces;
}

void SampleViews::move_box_target(const View& view, std::span<const float> from,
                                  std::span<float> into) const {
  if (!has_box_labels(from)) return mark_unlabelled(into);
  write_boxes(move_boxes(boxes_in(from), view.transform, box_visibility_), into);
}

void SampleViews::describe(LoaderSpec& spec) const {
  spec.input = transformed_shape(spec.input, augment_.centred(), axes_);
  if (spec.boxes) {
    spec.target = Shape{spec.target[0] * pieces_per_box(), kBoxColumns};
    spec.box_window = augment_.centred().box();
    return;
  }
  if (!moves_target() && spec.target.count() > 1)
    spec.augment_note = fmt::format(
        "the target {} is treated as a vector: augmentation changes only the input", spec.target.text());
  if (!moves_target()) return;
  const Transform transform = augment_.centred().refined(target_factors_);
  const Shape stored = std::exchange(spec.target, transformed_shape(spec.target, transform, axes_));
  if (spec.target_grid && stored != spec.target)
    spec.target_grid = transformed_grid(spec.target_grid->fitted(stored), transform, axes_);
  spec.pads_targets = augment_.pads();
}

void SampleViews::move_target(const View& view, const std::int32_t* from, std::int32_t ignored,
                              std::int32_t* into) const {
  view.transform.refined(target_factors_).apply(from, std::vector(target_channels_, ignored), into);
}

void SampleViews::move_target(const View& view, const float* from, float* into) const {
  view.transform.refined(target_factors_).apply(from, std::vector(target_channels_, padded_target()), into);
}

}  // namespace lockstep::data
