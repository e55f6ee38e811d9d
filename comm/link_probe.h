// Measures the link between the nodes of a job, for algorithms that pipeline their messages.
#pragma once

#include "comm/transport.h"

namespace lockstep::comm {

/// Collective, blocks. Returns Topology::latency_bytes() of a transport of host memory, the same on all
/// ranks. It takes a few dozen latencies, and a few transfers of at least 16 KiB or 5 ms each.
[[nodiscard]] double measure_latency_bytes(Transport& transport);

}  // namespace lockstep::comm
