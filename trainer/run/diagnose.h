// Finds out who made a step non-finite: repeats this rank's microbatches of the step one by one without an
// exchange and looks at losses and gradients slot by slot. And finds replicas that drifted apart.
#pragma once

#include <cstdint>
#include <string>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "core/device/stream.h"
#include "core/error.h"
#include "data/source.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

/// Collective. Looks at the loader's next `microbatches`, with the current parameters. Names
/// rank, slot and samples, the same text on every rank. Leaves the loader anywhere and the gradients
/// undefined.
[[nodiscard]] std::string diagnose_nonfinite(Replica& replica, data::Loader& loader,
                                             std::int64_t microbatches, comm::Control& control,
                                             Stream& compute);

/// What ends a run at a step that `culprit` made non-finite. `skips`: such steps are skipped, but too many
/// were.
[[nodiscard]] Error diverged(std::int64_t step, const std::string& culprit, bool skips);

/// Collective, first of all: ranks that differ in what their collectives follow from would wait for each
/// other in vain. Throws Fault::config on a rank whose settings are not those of rank 0, naming a key and
/// both values. Paths, devices and what a rank writes are its own affair.
void require_same_settings(const Config& config, comm::Control& control);

/// Collective, before anything is summed over ranks. Throws Fault::device naming the first rank that stores a
/// slot's elements in another order than rank 0: sums would mix them.
void require_same_storage(const SlotLayout& layout, comm::Control& control);

/// Collective. Throws Fault::communication naming the first rank whose parameters differ from rank 0's: such
/// replicas would train different models.
void check_replicas_agree(const ParameterStore& store, std::int64_t step, comm::Control& control);

}  // namespace lockstep::trainer
