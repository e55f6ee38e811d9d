// Test-time augmentation: the logits of several views of each image are averaged. The views follow Jordan
// (2024): the image, its horizontal flip, and both shifted by one pixel each way along the diagonal.
#pragma once

#include <cstdint>
#include <vector>

#include "core/device/stored_images.h"
#include "data/source.h"

namespace lockstep::trainer {

/// Generates the augmented views of a microbatch of images.
class TestTimeAugmentation {
 public:
  /// `count`: 1, 2 (flipped) or 6 (also shifted). Throws Fault::config if `count` > 1 and the samples are not
  /// images with one label each.
  TestTimeAugmentation(std::int64_t count, const data::Feature& input, const Shape& target,
                       std::int64_t microbatch);
  [[nodiscard]] std::int64_t count() const noexcept { return count_; }
  /// The weight of view `i` in the average; the weights sum to 1.
  [[nodiscard]] float weight(std::int64_t i) const noexcept;
  /// View `i` of the input `images`, valid until the next call. View 0 is the input itself.
  [[nodiscard]] const float* view(std::int64_t i, const float* images);
  /// Like view(), for device-resident images; `whole` holds their unaugmented views.
  [[nodiscard]] const ImageView* stored_view(std::int64_t i, const ImageView* whole);

 private:
  std::int64_t count_, microbatch_, planes_, height_, width_;
  std::vector<float> view_;
  std::vector<ImageView> stored_;
};

}  // namespace lockstep::trainer
