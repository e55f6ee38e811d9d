// Random crops, flips, periodic shifts and blanked squares, keyed by the global sample number: a sample gets
// the same view whatever rank, thread or order reads it.
#pragma once

#include <array>
#include <cstdint>
#include <vector>

#include "core/device/stored_images.h"
#include "data/loader/assemble.h"
#include "data/loader/transform.h"

namespace lockstep::data {

enum class Crop : std::uint8_t { none, padded, resized };

struct AugmentOptions {
  Crop crop = Crop::none;
  std::int64_t padding = 4;    ///< pixels on each side before a padded crop
  bool reflect = false;        ///< they mirror the image at its border; else they are zeros
  bool pad_with_mean = false;  ///< instead of zeros
  double least_area = 0.08, most_area = 1;
  double least_ratio = 0.75, most_ratio = 1.3333333;  ///< width to height
  bool flip = false;                                  ///< along the last axis
  std::array<bool, 3> flip_axes = {};                 ///< further flips; indexed like VolumeSize
  std::array<bool, 3> periodic = {};                  ///< axes that wrap around and are shifted at random
  /// With `flip`: every image in every other epoch, from a random first one (Jordan, 2024), so that two
  /// epochs show it both ways.
  bool alternate = false;
  std::int64_t cutout = 0;  ///< side of a square that is blanked (DeVries & Taylor, 2017)
  bool random = true;       ///< false (evaluation): centre crop, never mirrored
  std::uint64_t seed = 0;
  std::int64_t alignment =
      1;  ///< the centre crop starts at a multiple of it: a cell of the downsampled field
};

/// The spatial extents of a sample, one to three, before and after augmentation.
struct SpatialSizes {
  Shape stored, output;
};

/// What is seen of a sample.
struct View {
  Transform transform;
  VolumeSize hole = {};  ///< the first corner of the cutout in the output, which it may reach beyond
};

/// Which image of the data set is looked at, and in which epoch: for what alternates.
struct Turn {
  std::int64_t image = 0, epoch = 0;
};

class Augment {
 public:
  /// Throws Fault::config when an output larger than the (padded) image is asked for.
  Augment(const AugmentOptions& options, const SpatialSizes& sizes);
  Augment(const AugmentOptions& options, PlaneSize stored, PlaneSize output);

  /// The transform of evaluation: a centre crop.
  [[nodiscard]] const Transform& centred() const noexcept { return centred_; }
  /// Whether a view may contain constant padding.
  [[nodiscard]] bool pads() const;
  /// Whether stored_view() can express every view.
  [[nodiscard]] bool fits_device() const;

  /// The view of the sample with this global number.
  [[nodiscard]] View view(std::uint64_t sample_number, const Turn& turn = {}) const;
  /// The view as a device cuts it out of image number `image`. Only where nothing is resized.
  [[nodiscard]] ImageView stored_view(const View& view, std::int64_t image) const;
  [[nodiscard]] const AugmentOptions& options() const noexcept { return options_; }
  /// Writes the view of `channels` planes, normalised; outside the image is the stored value 0, in a hole the
  /// number 0, which is the mean of normalised images.
  void apply(const View& view, const float* planes, const Normalisation& normalisation, float* into) const;
  /// Zeroes the cutout in one channel of the output.
  void blank(const View& view, float* channel) const;

 private:
  void centre(Transform& transform) const;
  void resize_randomly(std::uint64_t sample_number, Transform& transform) const;
  [[nodiscard]] bool flips(std::size_t axis, std::uint64_t sample_number, const Turn& turn) const;
  AugmentOptions options_;
  std::size_t first_axis_;  ///< of VolumeSize that the samples have
  Transform centred_;
};

}  // namespace lockstep::data
