// Test-time augmentation: a model looks at several views of each image, and the mean of its scores counts. As
// in Jordan (2024): the image, its mirror image, and both shifted by a pixel each way along the diagonal.
#pragma once

#include <cstdint>
#include <memory>
#include <vector>

#include "core/device/stream.h"
#include "data/loader/loader.h"
#include "models/graph/executor.h"

namespace lockstep::trainer {

/// Views of microbatches of images.
class Views {
 public:
  /// `count`: 1, 2 (mirrored) or 6 (also shifted). Throws Fault::config where several are wanted of samples
  /// that are no images with one label each.
  Views(std::int64_t count, const data::LoaderSpec& spec, std::int64_t microbatch);
  [[nodiscard]] std::int64_t count() const noexcept { return count_; }
  /// What the scores of view `i` count for; together 1.
  [[nodiscard]] float weight(std::int64_t i) const noexcept;
  /// View `i` of the fed `images`, valid until the next call; the first are the images themselves.
  [[nodiscard]] const float* view(std::int64_t i, const float* images);
  /// The same of stored images; `whole` shows them whole.
  [[nodiscard]] const ImageView* stored_view(std::int64_t i, const ImageView* whole);

 private:
  std::int64_t count_, microbatch_, planes_, height_, width_;
  std::vector<float> view_;
  std::vector<ImageView> stored_;
};

/// The loss of scores that no graph has made.
class LossOfScores {
 public:
  /// With the loss that ends `graph`.
  explicit LossOfScores(const models::Graph& graph);
  /// As Executor::read_losses(). `rows` samples count.
  void losses(const float* scores, const void* target, std::int64_t rows, float* losses);

 private:
  models::Graph graph_;
  std::unique_ptr<models::Backend> backend_;
  std::unique_ptr<models::Executor> executor_;
  std::unique_ptr<Stream> stream_;
};

}  // namespace lockstep::trainer
