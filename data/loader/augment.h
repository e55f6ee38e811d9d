// Random crops, mirror images and blanked squares, keyed by the global sample number: a sample gets the same
// view whatever rank, thread or order reads it.
#pragma once

#include <cstdint>
#include <vector>

#include "core/device/stored_images.h"
#include "data/loader/assemble.h"
#include "data/resample.h"

namespace lockstep::data {

enum class Crop : std::uint8_t { none, padded, resized };

struct AugmentOptions {
  Crop crop = Crop::none;
  std::int64_t padding = 4;  ///< pixels on each side before a padded crop
  bool reflect = false;      ///< they mirror the image at its border; else they are zeros
  double least_area = 0.08, most_area = 1;
  double least_ratio = 0.75, most_ratio = 1.3333333;  ///< width to height
  bool flip = false;
  /// With `flip`: every image in every other epoch, from a random first one (Jordan, 2024), so that two
  /// epochs show it both ways.
  bool alternate = false;
  std::int64_t cutout = 0;  ///< side of a square that is blanked (DeVries & Taylor, 2017)
  bool random = true;       ///< false (evaluation): centre crop, never mirrored
  std::uint64_t seed = 0;
};

/// What is seen of an image: a box of it (which may reach into the padding), resized when its size is not the
/// output's, maybe mirrored, maybe with a hole in the output, which may reach beyond it.
struct View {
  Box box;
  bool mirror = false;
  std::int64_t hole_top = 0, hole_left = 0;
};

/// Which image of the data set is looked at, and in which epoch: for what alternates.
struct Turn {
  std::int64_t image = 0, epoch = 0;
};

class Augment {
 public:
  /// Throws Fault::config when an output larger than the (padded) image is asked for.
  Augment(const AugmentOptions& options, PlaneSize stored, PlaneSize output);

  /// The view of the sample with this global number.
  [[nodiscard]] View view(std::uint64_t sample_number, const Turn& turn = {}) const;
  /// The view as a device cuts it out of image number `image`. Only where nothing is resized.
  [[nodiscard]] ImageView stored_view(const View& view, std::int64_t image) const;
  [[nodiscard]] const AugmentOptions& options() const noexcept { return options_; }
  /// Writes the view of `channels` planes, normalised; outside the image is the stored value 0, in a hole the
  /// number 0, which is the mean of normalised images.
  void apply(const View& view, const float* planes, const Normalisation& normalisation, float* into) const;

 private:
  [[nodiscard]] Box centre() const;
  [[nodiscard]] Box random_part(std::uint64_t sample_number) const;
  [[nodiscard]] bool mirrors(std::uint64_t sample_number, const Turn& turn) const;
  void copy(const View& view, const float* plane, float* into) const;
  void blank(const View& view, float* plane) const;
  AugmentOptions options_;
  PlaneSize stored_, output_;
};

}  // namespace lockstep::data
