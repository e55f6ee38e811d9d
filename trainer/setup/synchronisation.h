// The rule of synchronisation that a config asks for.
#pragma once

#include "core/config/options.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

/// For questions about a rule on more than one rank, whatever their number.
inline constexpr int kSeveralRanks = 2;

/// The rule with its traits on so many ranks. Conflicts are among the traits; nothing is thrown.
[[nodiscard]] SyncOptions sync_options(const Config& config, int ranks, bool resumed = false);

/// Shrinks the buckets of `options` until each of the rule's fragments has one: frozen parameters fill none.
void fit_buckets(StepOptions& options, const SlotLayout& trainable);

/// A note if replicas would not synchronise at all in a training of `steps`; otherwise empty.
[[nodiscard]] std::string period_text(const SyncOptions& sync, std::int64_t steps);

/// For a rule with a warm-up that lasts all `steps` of the training: that it does, and the key; else empty.
[[nodiscard]] std::string warmup_text(const SyncOptions& sync, std::int64_t steps);

}  // namespace lockstep::trainer
