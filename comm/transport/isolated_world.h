// Runs collective work in a temporary world, for callers that continue after an error instead of ending the
// job. Its shared memory is freed afterwards, and its unfinished collectives cannot disturb later ones.
#pragma once

#include <functional>
#include <optional>

#include "comm/transport.h"
#include "core/error.h"

namespace lockstep::comm {

/// Returns its error instead of throwing it, and destroys all transports that it creates.
using IsolatedWork = std::function<std::optional<Error>(World&)>;

/// Collective over `parent`, which comes from make_mpi_world(). If `work` fails on some ranks, the waits of
/// the others are interrupted and all ranks throw the original error. If a rank is lost or does not return,
/// throws Fault::communication, and `parent` cannot be used again.
void run_isolated(World& parent, const IsolatedWork& work);

}  // namespace lockstep::comm
