// lockstep bench allreduce|allgather|reducescatter|broadcast|alltoall
#pragma once

#include "cli/command.h"
#include "comm/baseline.h"

namespace lockstep::cli {

/// Collective. Runs the benchmark of a collective, and returns the exit code.
int bench_collective(Context& context, comm::BenchedCall::Kind kind);

}  // namespace lockstep::cli
