// Derives the groups, servers and momentum correction of asynchronous `hybrid` from its settings.
#pragma once

#include "trainer/step/synchroniser.h"
#include "trainer/sync/async/protocol.h"

namespace lockstep::trainer {

class WireCosts;

[[nodiscard]] SyncTraits describe_asynchronous_hybrid(const SyncRequest& request);

/// What rank 0 sends per period if all groups are equally fast, without message headers.
[[nodiscard]] std::int64_t server_bytes(const SyncTraits& traits, const WireCosts& wire, std::int64_t step);

[[nodiscard]] AsyncPlan plan_asynchronous(const StepOptions& options, const SlotLayout& layout);

/// Collective.
[[nodiscard]] std::unique_ptr<Synchroniser> make_asynchronous_hybrid(const SyncContext& site);

}  // namespace lockstep::trainer
