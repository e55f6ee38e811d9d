// The table of rules of synchronisation.
#pragma once

#include "core/config/registry.h"
#include "trainer/step/synchroniser.h"

template <>
struct lockstep::RowTraits<lockstep::trainer::Synchroniser> {
  trainer::SyncTraits (*describe)(const trainer::SyncRequest&) = nullptr;
  std::int64_t period = 1;  ///< steps between exchanges, unless sync.period says otherwise
};

namespace lockstep::trainer {

using SyncRegistry = Registry<Synchroniser, const SyncSite&>;
[[nodiscard]] const SyncRegistry& synchronisers();

/// Steps between exchanges of the rule called `name`: as many as are asked for, or, for 0, what it suggests.
/// Throws as synchronisers().row().
[[nodiscard]] std::int64_t period_of(std::string_view name, std::int64_t asked);

/// Collective. The rule of validated `options`; at its neutral setting every rule is `bulk`.
[[nodiscard]] std::unique_ptr<Synchroniser> make_synchroniser(const StepOptions& options,
                                                              const StepSite& step,
                                                              comm::BucketExchange& exchange,
                                                              Agreement& agreement, ModelUpdate& model);

}  // namespace lockstep::trainer
