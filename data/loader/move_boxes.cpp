#include "data/loader/move_boxes.h"

#include <algorithm>

namespace lockstep::data {
namespace {

/// A box whose intervals may reach beyond the end of a periodic axis.
struct UnwrappedBox {
  std::array<Interval, 2> sides;  ///< along height and width
  std::int32_t label;
};

/// Joins boxes of one class that end and start at the seam of axis `along`, and agree on the other axis.
void join_at_seam(std::vector<UnwrappedBox>& boxes, std::size_t along, double period) {
  for (std::size_t i = 0; i < boxes.size(); ++i) {
    const UnwrappedBox last = boxes[i];
    if (last.sides[along].high != period) continue;
    const auto first = std::ranges::find_if(boxes, [&](const UnwrappedBox& box) {
      return box.label == last.label && box.sides[1 - along] == last.sides[1 - along] &&
             box.sides[along].low == 0 && box.sides[along].high < last.sides[along].low;
    });
    if (first == boxes.end()) continue;
    boxes[i].sides[along].high += first->sides[along].high;
    if (static_cast<std::size_t>(first - boxes.begin()) < i) --i;
    boxes.erase(first);
  }
}

struct VisiblePiece {
  Interval interval;
  double share;  ///< of the stored interval
};

std::vector<VisiblePiece> visible_pieces(const AxisTransform& axis, Interval stored) {
  const auto output = static_cast<double>(axis.output);
  const double length = stored.high - stored.low;
  // A band around a periodic axis has no ends at which it could be cut.
  if (axis.border == Border::wrap && length >= static_cast<double>(axis.stored)) return {{{0, output}, 1}};
  std::vector<VisiblePiece> pieces;
  for (const Interval& seen : axis.map(stored))
    pieces.push_back({seen, (seen.high - seen.low) * static_cast<double>(axis.length) / output / length});
  return pieces;
}

}  // namespace

std::vector<LabelledBox> move_boxes(std::span<const LabelledBox> boxes, const Transform& transform,
                                    double least_visible) {
  constexpr double kRoundingOfShares = 1e-9;
  const auto interval = [](float low, float high) {
    return Interval{static_cast<double>(low), static_cast<double>(high)};
  };
  std::vector<UnwrappedBox> whole;
  for (const LabelledBox& box : boxes)
    whole.push_back({{interval(box.ymin, box.ymax), interval(box.xmin, box.xmax)}, box.label});
  for (std::size_t along = 0; along < 2; ++along) {
    const AxisTransform& axis = transform.axes[1 + along];
    // Where the seam stays at the edge, as in evaluation, both halves stay as they are stored.
    const bool shows_seam = axis.start < 0 || axis.start + axis.length > axis.stored;
    if (axis.border == Border::wrap && shows_seam)
      join_at_seam(whole, along, static_cast<double>(axis.stored));
  }
  std::vector<LabelledBox> moved;
  for (const UnwrappedBox& box : whole) {
    for (const auto& [y, share_of_height] : visible_pieces(transform.axes[1], box.sides[0])) {
      for (const auto& [x, share_of_width] : visible_pieces(transform.axes[2], box.sides[1])) {
        const LabelledBox piece{static_cast<float>(y.low), static_cast<float>(x.low),
                                static_cast<float>(y.high), static_cast<float>(x.high), box.label};
        if (share_of_height * share_of_width + kRoundingOfShares >= least_visible && piece.area() > 0)
          moved.push_back(piece);
      }
    }
  }
  return moved;
}

}  // namespace lockstep::data
