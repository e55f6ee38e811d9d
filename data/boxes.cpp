#include "data/boxes.h"

#include <algorithm>
#include <limits>

#include "core/error.h"

namespace lockstep::data {
namespace {

constexpr auto kBoxRow = static_cast<std::size_t>(kBoxColumns);

double side_between(float low, float high) {
  return std::max(0.0, static_cast<double>(high) - static_cast<double>(low));
}

}  // namespace

double LabelledBox::area() const { return side_between(ymin, ymax) * side_between(xmin, xmax); }

double box_iou(const LabelledBox& one, const LabelledBox& other) {
  const double shared = side_between(std::max(one.ymin, other.ymin), std::min(one.ymax, other.ymax)) *
                        side_between(std::max(one.xmin, other.xmin), std::min(one.xmax, other.xmax));
  return shared > 0 ? shared / (one.area() + other.area() - shared) : 0;
}

LabelledBox clipped_box(const LabelledBox& box, PlaneSize image) {
  const auto height = static_cast<float>(image.height), width = static_cast<float>(image.width);
  return {std::clamp(box.ymin, 0.0F, height), std::clamp(box.xmin, 0.0F, width),
          std::clamp(box.ymax, 0.0F, height), std::clamp(box.xmax, 0.0F, width), box.label};
}

LabelledBox box_in_window(const LabelledBox& box, PlaneSize image, const Box& window) {
  const double down = window.height / static_cast<double>(image.height);
  const double across = window.width / static_cast<double>(image.width);
  const auto y = [&](float at) { return static_cast<float>(window.top + static_cast<double>(at) * down); };
  const auto x = [&](float at) { return static_cast<float>(window.left + static_cast<double>(at) * across); };
  return {y(box.ymin), x(box.xmin), y(box.ymax), x(box.xmax), box.label};
}

LabelledBox box_from_window(const LabelledBox& box, PlaneSize image, const Box& window) {
  const double down = static_cast<double>(image.height) / window.height;
  const double across = static_cast<double>(image.width) / window.width;
  const auto y = [&](float at) { return static_cast<float>((static_cast<double>(at) - window.top) * down); };
  const auto x = [&](float at) {
    return static_cast<float>((static_cast<double>(at) - window.left) * across);
  };
  return clipped_box({y(box.ymin), x(box.xmin), y(box.ymax), x(box.xmax), box.label}, image);
}

std::vector<LabelledBox> counted_boxes(std::vector<LabelledBox> boxes, const IgnoredBoxes& ignored) {
  constexpr double kSameUpToRounding = 0.999;
  for (const LabelledBox& difficult : ignored.difficult) {
    const auto same = std::ranges::find_if(boxes, [&](const LabelledBox& box) {
      return box.label == difficult.label && box_iou(box, difficult) > kSameUpToRounding;
    });
    if (same != boxes.end()) boxes.erase(same);
  }
  return boxes;
}

std::vector<LabelledBox> boxes_in(std::span<const float> target) {
  std::vector<LabelledBox> boxes;
  for (; target.size() >= kBoxRow; target = target.subspan(kBoxRow))
    if (target[4] >= 0)
      boxes.push_back({target[0], target[1], target[2], target[3], static_cast<std::int32_t>(target[4])});
  return boxes;
}

void write_boxes(std::span<const LabelledBox> boxes, std::span<float> target) {
  if (boxes.size() * kBoxRow > target.size()) throw Error(Fault::internal, "more boxes than rows");
  auto next = target.begin();
  for (const LabelledBox& box : boxes)
    for (const float value : {box.ymin, box.xmin, box.ymax, box.xmax, static_cast<float>(box.label)})
      *next++ = value;
  std::fill(next, target.end(), -1.0F);
}

void mark_unlabelled(std::span<float> target) {
  std::ranges::fill(target, std::numeric_limits<float>::quiet_NaN());
}

}  // namespace lockstep::data
