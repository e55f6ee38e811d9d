// Resolves the synchronisation rule of a config.
#pragma once

#include "comm/collectives.h"
#include "core/config/options.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

/// A placeholder rank count for querying a rule's multi-rank behaviour.
inline constexpr int kSeveralRanks = 2;

/// The rule and its traits on `ranks` ranks. Conflicts are returned in the traits, not thrown.
[[nodiscard]] SyncOptions sync_options(const Config& config, int ranks, bool resumed = false);

/// Collective. With preset across_sites on several hosts, sets sync.hybrid.groups unless the user has: one
/// group per host, or if their ranks differ in number, the fewest equal groups that each stay on one host.
/// `resumed` is the run directory, or empty.
[[nodiscard]] Config with_site_groups(const Config& config, const std::string& resumed,
                                      comm::Control& control);

/// Shrinks the buckets of `options` until each fragment has at least one. Frozen parameters are not bucketed.
void fit_buckets(StepOptions& options, const SlotLayout& trainable);

/// A note if replicas would not synchronise at all in a training of `steps`; otherwise empty.
[[nodiscard]] std::string period_text(const SyncOptions& sync, std::int64_t steps);

/// A note naming the setting if the rule's warmup covers all `steps` of the run; otherwise empty.
[[nodiscard]] std::string warmup_text(const SyncOptions& sync, std::int64_t steps);

}  // namespace lockstep::trainer
