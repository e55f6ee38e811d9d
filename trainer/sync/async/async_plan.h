// Derives the groups, servers and momentum correction of asynchronous `hybrid` from its settings.
#pragma once

#include "trainer/step/synchroniser.h"
#include "trainer/sync/async/protocol.h"

namespace lockstep::trainer {

[[nodiscard]] SyncTraits describe_asynchronous_hybrid(const SyncRequest& request);

[[nodiscard]] AsyncPlan plan_asynchronous(const StepOptions& options, const SlotLayout& layout);

/// Collective.
[[nodiscard]] std::unique_ptr<Synchroniser> make_asynchronous_hybrid(const SyncContext& site);

}  // namespace lockstep::trainer
