// The augmentation settings of section "data" for samples of one shape: the view of each picked sample, and
// how a mask, field or box target follows it.
#pragma once

#include <memory>
#include <optional>

#include "data/loader/augment.h"

namespace lockstep::data {

class SampleViews {
 public:
  /// None if the settings leave samples as they are stored. `input` has its channel axis. Throws
  /// Fault::config if the settings do not fit the shapes.
  [[nodiscard]] static std::optional<SampleViews> of(const Options& settings, const AssemblerOptions& options,
                                                     const TensorSpec& input, const TensorSpec& target);

  [[nodiscard]] const Augment& augment() const noexcept { return augment_; }
  [[nodiscard]] View view(const Pick& pick, std::size_t row) const;
  /// Whether the target is a mask or field, as opposed to a label or vector.
  [[nodiscard]] bool moves_target() const noexcept { return target_channels_ > 0; }
  /// Sets the shapes, grid, pads_targets and augment_note of stored samples to those of their views.
  void describe(LoaderSpec& spec) const;

  /// Transforms one target. Requires moves_target(). Padding becomes `ignored`, or padded_target().
  void move_target(const View& view, const std::int32_t* from, std::int32_t ignored,
                   std::int32_t* into) const;
  void move_target(const View& view, const float* from, float* into) const;
  /// Transforms a target of boxes; `into` has the shape that describe() gives it.
  void move_box_target(const View& view, std::span<const float> from, std::span<float> into) const;

 private:
  SampleViews(const AugmentOptions& options, const SpatialSizes& sizes)
      : augment_(options, sizes), axes_(sizes.stored.extents().size()) {}
  void fit_target(const TensorSpec& input, const TensorSpec& target, const Shape& stored);
  /// The largest number of pieces into which a view can turn one box.
  [[nodiscard]] std::int64_t pieces_per_box() const;

  Augment augment_;
  std::size_t axes_;
  std::size_t target_channels_ = 0;
  VolumeSize target_factors_{1, 1, 1};  ///< target pixels per input pixel
  double box_visibility_ = 0;
};

}  // namespace lockstep::data
