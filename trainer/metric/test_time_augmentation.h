// Test-time augmentation: the logits of several views of each image are averaged. The views follow Jordan
// (2024): the image, its horizontal flip, and both shifted by one pixel each way along the diagonal.
#pragma once

#include <cstdint>
#include <memory>
#include <vector>

#include "core/device/stream.h"
#include "data/loader/loader.h"
#include "models/graph/executor.h"

namespace lockstep::trainer {

/// Generates the augmented views of a microbatch of images.
class TestTimeAugmentation {
 public:
  /// `count`: 1, 2 (flipped) or 6 (also shifted). Throws Fault::config if `count` > 1 and the samples are not
  /// images with one label each.
  TestTimeAugmentation(std::int64_t count, const data::LoaderSpec& spec, std::int64_t microbatch);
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

/// Computes the loss of logits that were produced outside the model's graph.
class LossFromLogits {
 public:
  /// Uses the loss at the end of `graph`.
  explicit LossFromLogits(const models::Graph& graph);
  /// Like Executor::read_losses(). Only the first `rows` samples are valid.
  void losses(const float* scores, const void* target, std::int64_t rows, float* losses);

 private:
  models::Graph graph_;
  std::unique_ptr<models::Backend> backend_;
  std::unique_ptr<models::Executor> executor_;
  std::unique_ptr<Stream> stream_;
};

}  // namespace lockstep::trainer
