// What the registry entry of `hybrid` needs from its implementation.
#pragma once

#include "trainer/sync/outer_step.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

class WireCosts;

/// The optimizer of the parameter servers.
[[nodiscard]] OuterRule owner_rule(const Options& options);

[[nodiscard]] std::unique_ptr<Synchroniser> make_synchronous_hybrid(const Options& options,
                                                                    const SyncContext& site);
/// The deltas and new values that rank 0 sends when the groups synchronise.
[[nodiscard]] std::int64_t owner_bytes(const WireCosts& wire, int groups, int members, std::int64_t step);

}  // namespace lockstep::trainer
