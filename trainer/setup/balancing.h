// The setting batch.balance: when it applies, what it conflicts with, and the microbatch size that it needs.
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "trainer/setup/run_plan.h"

namespace lockstep::trainer {

/// A divisor of `global` that gives each rank about eight microbatches, and if possible the same number.
[[nodiscard]] std::int64_t balanced_microbatch(std::int64_t global, int ranks);

/// Balanced and asynchronous runs need no equal shares. For those, if `ranks` do not divide batch.global and
/// no microbatch size is set, chooses one and adds a note; otherwise none.
[[nodiscard]] std::optional<BatchSize> uneven_batch_size(const Config& config, int ranks, RunPlan& plan);

/// Sets RunPlan::balanced, may reduce the microbatch size, and adds notes and conflicts. `plan` must have its
/// synchronisation rule and, if `ranks` is known, its batch size.
void plan_balancing(const Config& config, const WorkloadTraits& workload, std::optional<int> ranks,
                    RunPlan& plan);

/// What the log recommends when it reports a straggler; empty if balancing cannot be used.
[[nodiscard]] std::string balancing_advice(const Config& config, const WorkloadTraits& workload,
                                           const SyncTraits& rule);

}  // namespace lockstep::trainer
