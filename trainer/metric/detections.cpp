#include "trainer/metric/detections.h"

#include <algorithm>
#include <cmath>
#include <functional>

namespace lockstep::trainer {

namespace {

std::vector<Detection> candidates_of_class(std::span<const float> prediction, std::size_t candidates,
                                           std::int32_t label, const DetectionOptions& options) {
  std::vector<Detection> found;
  const auto scores = prediction.subspan((4 + static_cast<std::size_t>(label)) * candidates, candidates);
  for (std::size_t i = 0; i < candidates; ++i) {
    if (!(scores[i] >= static_cast<float>(options.min_score))) continue;
    data::LabelledBox box{prediction[i], prediction[candidates + i], prediction[2 * candidates + i],
                          prediction[3 * candidates + i], label};
    if (options.image.height > 0) box = data::clipped_box(box, options.image);
    if (box.area() > 0 && std::isfinite(box.area())) found.push_back({box, scores[i]});
  }
  std::ranges::stable_sort(found, std::greater<>(), &Detection::score);
  return found;
}

}  // namespace

std::vector<Detection> detections_of(std::span<const float> prediction, std::int64_t classes,
                                     const DetectionOptions& options) {
  const std::size_t candidates = prediction.size() / static_cast<std::size_t>(4 + classes);
  std::vector<Detection> kept;
  for (std::int32_t label = 0; label < classes; ++label) {
    const std::int64_t first = std::ssize(kept);
    for (const Detection& next : candidates_of_class(prediction, candidates, label, options)) {
      if (std::ssize(kept) - first >= options.most_per_class) break;
      const auto suppresses = [&](const Detection& better) {
        return data::box_iou(better.box, next.box) > options.nms_iou;
      };
      if (std::none_of(kept.begin() + first, kept.end(), suppresses)) kept.push_back(next);
    }
  }
  std::ranges::stable_sort(kept, std::greater<>(), &Detection::score);
  return kept;
}

}  // namespace lockstep::trainer
