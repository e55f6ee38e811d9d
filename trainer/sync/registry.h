// The registry of synchronisation rules.
#pragma once

#include "core/config/registry.h"
#include "trainer/step/synchroniser.h"

template <>
struct lockstep::RowTraits<lockstep::trainer::Synchroniser> {
  trainer::SyncTraits (*describe)(const trainer::SyncRequest&) = nullptr;
  std::int64_t period = 1;  ///< default of sync.period: steps between synchronisations
  bool is_periodic = true;  ///< false: it ignores sync.period
};

namespace lockstep::trainer {

using SyncRegistry = Registry<Synchroniser, const SyncContext&>;
[[nodiscard]] const SyncRegistry& synchronisers();

/// Steps between synchronisations of rule `name`: `asked`, or the rule's default if that is 0. Throws as
/// synchronisers().row() does.
[[nodiscard]] std::int64_t period_of(std::string_view name, std::int64_t asked);

/// Collective. Creates the rule for validated `options`. With its neutral settings, every rule is `bulk`.
[[nodiscard]] std::unique_ptr<Synchroniser> make_synchroniser(const StepOptions& options,
                                                              const StepContext& step,
                                                              comm::BucketExchange& exchange,
                                                              StepReduction& agreement, ModelUpdate& model);

}  // namespace lockstep::trainer
