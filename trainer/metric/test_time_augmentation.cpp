#include "trainer/metric/test_time_augmentation.h"

#include <utility>

#include "core/error.h"

namespace lockstep::trainer {

namespace {

/// Shifted views count as much together as the others do.
constexpr std::int64_t kUnshifted = 2;

/// Which part of an image view `i` is.
struct Part {
  bool mirrored;
  std::int32_t shift;  ///< down and to the right
  explicit Part(std::int64_t i) : mirrored(i % 2 == 1), shift(i < kUnshifted ? 0 : i < 4 ? -1 : 1) {}
};

}  // namespace

TestTimeAugmentation::TestTimeAugmentation(std::int64_t count, const data::Feature& input,
                                           const Shape& target, std::int64_t microbatch)
    : count_(count), microbatch_(microbatch), planes_(0), height_(0), width_(0) {
  if (count == 1) return;
  if (input.shape.rank() != 3 || input.dtype != Dtype::f32 || target.rank() != 0) {
    throw Error(Fault::config,
                "eval.views " + std::to_string(count) + " needs images with one label each, not " +
                    input.shape.text() + " with targets " + target.text(),
                "set eval.views to 1");
  }
  planes_ = microbatch * input.shape[0];
  height_ = input.shape[1];
  width_ = input.shape[2];
}

float TestTimeAugmentation::weight(std::int64_t i) const noexcept {
  if (count_ <= kUnshifted) return 1.0f / static_cast<float>(count_);
  return 0.5f / static_cast<float>(i < kUnshifted ? kUnshifted : count_ - kUnshifted);
}

const float* TestTimeAugmentation::view(std::int64_t i, const float* images) {
  if (i == 0) return images;
  view_.resize(static_cast<std::size_t>(planes_ * height_ * width_));
  const auto [mirrored, shift] = Part(i);
  float* into = view_.data();
  for (std::int64_t row = 0; row < planes_ * height_; ++row) {
    const float* from =
        images + (row / height_ * height_ + reflected(row % height_ + shift, height_)) * width_;
    for (std::int64_t col = 0; col < width_; ++col)
      *into++ = from[reflected((mirrored ? width_ - 1 - col : col) + shift, width_)];
  }
  return view_.data();
}

const ImageView* TestTimeAugmentation::stored_view(std::int64_t i, const ImageView* whole) {
  const Part part(i);
  stored_.assign(whole, whole + microbatch_);
  for (ImageView& view : stored_) {
    view.top += part.shift;
    view.left += part.shift;
    view.mirrored = part.mirrored ? 1 : 0;
  }
  return stored_.data();
}

}  // namespace lockstep::trainer
