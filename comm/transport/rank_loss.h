// What a trainer needs from the heartbeat. Worlds other than MPI have none.
#pragma once

#include <string>

#include "comm/transport.h"

namespace lockstep::comm {

/// The host of the rank that was lost; empty if none is known.
[[nodiscard]] std::string lost_host(World& world);

/// Makes the collectives of all ranks fail without ending their processes. Does not block.
void announce_failure(World& world);

/// Whether another rank has left the job with an error, which it reports itself.
[[nodiscard]] bool peer_has_failed(const World& world);

}  // namespace lockstep::comm
