// Ranks as threads of one process, which need no launcher and which the sanitizers can check.
#pragma once

#include <functional>

#include "comm/worlds.h"

namespace lockstep::comm {

/// Runs `body` once per rank, each on a thread of this process, and waits for all. The first exception
/// (lowest rank among the root causes, not a peer's "rank 2 did not answer") is rethrown after all threads
/// ended. A topology of several nodes simulates their placement.
void run_ranks_as_threads(const Topology& topology, const std::function<void(World&)>& body);

}  // namespace lockstep::comm
