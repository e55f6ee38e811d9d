#include "comm/lanes/site_order.h"

#include <algorithm>
#include <ranges>

namespace lockstep::comm {
namespace {

/// Returns the length of the shortest sequence that `sites` repeat. The last repetition may be incomplete.
std::size_t shortest_period(std::span<const int> sites) {
  std::size_t period = 1;
  while (!std::ranges::equal(sites.subspan(period), sites.first(sites.size() - period))) ++period;
  return period;
}

}  // namespace

SiteOrder::SiteOrder(std::span<const SiteCall> calls) {
  for (const SiteCall& call : calls) by_shape_[call.shape].sites.push_back(static_cast<int>(call.site));
  for (Cycle& cycle : std::views::values(by_shape_)) {
    const std::size_t period = shortest_period(cycle.sites);
    cycle.next = cycle.sites.size() % period;
    cycle.sites.resize(period);
  }
}

int SiteOrder::expected(std::int64_t shape) const {
  const auto found = by_shape_.find(shape);
  return found == by_shape_.end() ? kNoSite : found->second.sites[found->second.next];
}

Ballot SiteOrder::ballot(std::int64_t shape, int found) const {
  if (found == expected(shape)) return {};
  return {.doubts = 1, .site = found, .squared_site = std::int64_t{found} * found};
}

int SiteOrder::advance(std::int64_t shape, const Ballot& tally, int members) {
  const auto found = by_shape_.find(shape);
  if (found == by_shape_.end()) return kNoSite;
  Cycle& cycle = found->second;
  const bool all_doubt = tally.doubts == members;
  const bool all_agree = tally.site * tally.site == members * tally.squared_site;
  if (all_doubt && !all_agree) return kNoSite;
  const std::int64_t site = all_doubt ? tally.site / members : cycle.sites[cycle.next];
  // A site may occur several times in a round, so the search starts at the expected place.
  for (std::size_t skipped = 0; skipped < cycle.sites.size(); ++skipped) {
    const std::size_t place = (cycle.next + skipped) % cycle.sites.size();
    if (cycle.sites[place] != site) continue;
    cycle.next = (place + 1) % cycle.sites.size();
    return cycle.sites[place];
  }
  return kNoSite;
}

}  // namespace lockstep::comm
