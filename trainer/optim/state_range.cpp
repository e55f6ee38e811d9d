#include "trainer/optim/state_range.h"

#include <algorithm>
#include <cstdlib>

namespace lockstep::trainer {

namespace {

/// Where slot `index` begins; the end of the array behind the last one.
std::int64_t start_of(const SlotLayout& layout, std::size_t index) {
  return index < layout.slots().size() ? layout.slots()[index].offset : layout.stored_count();
}

}  // namespace

std::vector<StateRange> cut_parts(const SlotLayout& layout, int ranks) {
  std::vector<StateRange> parts;
  std::size_t slot = 0;
  for (int rank = 0; rank < ranks; ++rank) {
    StateRange part{.first_slot = slot, .last_slot = slot, .first = start_of(layout, slot)};
    const std::int64_t share = layout.stored_count() * (rank + 1) / ranks;
    while (slot < layout.slots().size() &&
           std::abs(start_of(layout, slot + 1) - share) <= std::abs(start_of(layout, slot) - share))
      ++slot;
    part.last_slot = slot;
    part.count = start_of(layout, slot) - part.first;
    parts.push_back(part);
  }
  return parts;
}

StateRange whole_of(const SlotLayout& layout) { return cut_parts(layout, 1).front(); }

StateRange state_range(const SlotLayout& layout, std::int64_t first, std::int64_t count) {
  const auto slots = layout.slots();
  const auto leading = [&](auto condition) {
    return static_cast<std::size_t>(std::ranges::partition_point(slots, condition) - slots.begin());
  };
  // A slot without elements belongs to the range that starts at its offset, or else to the last one.
  const std::int64_t end = first + count;
  return {leading([&](const Slot& slot) {
            return slot.offset < first && slot.offset + slot.stored_count <= first;
          }),
          leading([&](const Slot& slot) { return slot.offset < end || end == layout.stored_count(); }), first,
          count};
}

SlotLayout layout_of(const StateRange& part, const SlotLayout& layout, const DecayFactors& decays) {
  std::vector<SlotSpec> specs;
  for (std::size_t i = part.first_slot; i < part.last_slot; ++i) {
    const Slot& slot = layout.slots()[i];
    const bool given = !decays.empty() && decays[i].has_value();
    const float factor = given ? *decays[i] : slot.decay_factor;
    specs.push_back({slot.name, slot.shape, slot.storage, slot.decays || (given && factor > 0), slot.matrices,
                     factor, slot.role});
    const std::int64_t inside = std::min(slot.offset + slot.stored_count, part.first + part.count) -
                                std::max(slot.offset, part.first);
    if (inside == slot.stored_count) continue;
    specs.back().shape = Shape{inside};
    specs.back().storage = nullptr;
  }
  return SlotLayout(std::move(specs));
}

}  // namespace lockstep::trainer
