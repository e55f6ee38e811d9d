#include "comm/copies/slot_choice.h"

#include <algorithm>

namespace lockstep::comm::copies {
namespace {

/// Of equal values in two sketches. Unrelated weights have a few per cent.
constexpr double kRelatedShare = 0.125;

/// Returns the share of equal values. Zeros, such as padding, count only if there is nothing else.
double similarity(const Sighting& first, const Sighting& second) {
  int equal = 0, zeros = 0;
  for (std::size_t i = 0; i < kSketch; ++i) {
    equal += first.sketch[i] == second.sketch[i] ? 1 : 0;
    zeros += (first.sketch[i] | second.sketch[i]) == 0 ? 1 : 0;
  }
  return zeros == kSketch ? 1 : static_cast<double>(equal - zeros) / (kSketch - zeros);
}

}  // namespace

std::vector<SlotChoice::Entry>::iterator SlotChoice::find(const Sighting& part) {
  auto best = entries_.end();
  double highest = kRelatedShare;
  for (auto each = entries_.begin(); each != entries_.end(); ++each) {
    if (each->last.size != part.size) continue;
    if (each->last.checksum == part.checksum) return each;
    // Weights do not change within a pass, so what this pass has seen is another tensor.
    if (each->last.event == part.event) continue;
    // Calls usually repeat in order, so the oldest entry wins a tie.
    if (const double share = similarity(each->last, part); share > highest) {
      highest = share;
      best = each;
    }
  }
  return best;
}

void SlotChoice::drop_old_ghosts(std::int64_t step) {
  const auto is_ghost = [](const Entry& each) { return each.slot == kNoSlot; };
  std::erase_if(entries_,
                [&](const Entry& each) { return is_ghost(each) && each.last.step < step - kGhostSteps; });
  if (static_cast<std::size_t>(std::ranges::count_if(entries_, is_ghost)) >= kMostGhosts)
    entries_.erase(std::ranges::find_if(entries_, is_ghost));
}

std::int64_t SlotChoice::choose(const Sighting& part, std::int64_t room) {
  drop_old_ghosts(part.step);
  Entry entry{.last = part};
  if (const auto earlier = find(part); earlier != entries_.end()) {
    entry.slot = earlier->slot;
    const bool recurs = entry.slot == kNoSlot && earlier->last.step != part.step;
    if (recurs && part.size <= room) entry.slot = slots_++;
    lacks_room_ = lacks_room_ || (recurs && entry.slot == kNoSlot);
    entries_.erase(earlier);
  }
  entries_.push_back(entry);
  return entry.slot;
}

void SlotChoice::forget(std::int64_t slot) {
  std::erase_if(entries_, [&](const Entry& each) { return each.slot == slot; });
}

}  // namespace lockstep::comm::copies
