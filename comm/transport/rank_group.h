// A transport over a subset of ranks (a process group): its rank i is the group's i-th rank. It supports only
// messages, so all-reduces follow the algorithm's plan and use neither the library nor shared memory.
#pragma once

#include <memory>
#include <vector>

#include "comm/transport.h"

namespace lockstep::comm {

/// `whole` must be reserved for the groups of one partition. `ranks` is ascending, contains this rank and is
/// identical on all members. duplicate() is collective over all ranks of `whole`. Throws Fault::internal for
/// an invalid group.
[[nodiscard]] std::unique_ptr<Transport> make_rank_group(std::unique_ptr<Transport> whole,
                                                         std::vector<int> ranks);

}  // namespace lockstep::comm
