#include "comm/copies/shelf.h"

#include <cassert>
#include <iterator>
#include <utility>

namespace lockstep::comm::copies {

Slot& Shelf::use(std::int64_t number, std::int64_t size, std::int64_t round) {
  const auto [place, is_new] =
      slots_.try_emplace(number, Slot{.number = number, .size = size, .first_round = round});
  Slot& slot = place->second;
  assert(slot.size == size);
  if (is_new) bytes_ += size;
  slot.last_round = round;
  return slot;
}

std::vector<Slot> Shelf::end_round(std::int64_t round, std::int64_t room) {
  std::vector<Slot> removed;
  const auto remove = [&](auto place) {
    bytes_ -= place->second.size;
    removed.push_back(std::move(place->second));
    return slots_.erase(place);
  };
  for (auto each = slots_.begin(); each != slots_.end();)
    each = each->second.last_round <= round - kUnusedRounds ? remove(each) : std::next(each);
  while (bytes_ > room) remove(std::prev(slots_.end()));
  return removed;
}

}  // namespace lockstep::comm::copies
