// Messages and sums between GPUs by NCCL. Ranks that share a GPU, which is for tests, pose as separate hosts.
#pragma once

#include <memory>

#include "comm/device_transport.h"

namespace lockstep::comm {

/// Collective. The communicator's id travels over the world. Waits longer than the deadline end the
/// communicator and fail the stream with the report that MPI transports give.
[[nodiscard]] std::unique_ptr<Transport> make_nccl_transport(const Options& options, World& world,
                                                             const TransportSite& site);

}  // namespace lockstep::comm
