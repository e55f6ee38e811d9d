// Simulates the point-to-point routes of synchronisation rules (SyncTransfer::Route). `ratio` is the size of
// a compressed message relative to its f32 parameters; broadcasts within a group are not compressed.
#pragma once

#include <span>

#include "comm/forecast/virtual_time.h"
#include "core/tensor/parameters.h"
#include "trainer/step/sync_traits.h"

namespace lockstep::forecast {

[[nodiscard]] double neighbours_s(const comm::VirtualNetwork& network, std::span<const int> distances,
                                  double bytes);

/// For groups of `members` ranks. Shards consist of whole tensors, so the largest tensor limits the time.
[[nodiscard]] double owners_s(const comm::VirtualNetwork& network, const SlotLayout& layout, int members,
                              double ratio);

struct ServerTimes {
  double alone_s = 0;  ///< of one group's exchange and broadcast while no other group exchanges
  double busy_s = 0;   ///< of the busiest server link, for one exchange with every group
};
[[nodiscard]] ServerTimes servers_s(const comm::VirtualNetwork& network, const SlotLayout& layout,
                                    const trainer::SyncTraits& rule, double ratio);

}  // namespace lockstep::forecast
