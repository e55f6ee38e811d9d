// Copies files to every node over a ring with one rank per node. Each chunk is read by one rank and forwarded
// to the others.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "comm/topology.h"
#include "trainer/files/scratch_files.h"

namespace lockstep::trainer {

struct SourceFile {
  std::string path;
  std::int64_t bytes = 0;
};

/// Collective. The first rank of each node passes `copies`; the others pass null and only synchronise.
/// Returns the bytes that this rank read from the sources. Each copy is read back and verified by hash.
/// Throws Fault::data for an unreadable source, a failed write or a corrupt copy.
[[nodiscard]] std::int64_t broadcast_files(const std::vector<SourceFile>& sources, const ScratchFiles* copies,
                                           std::unique_ptr<comm::Collectives> collectives,
                                           const comm::Topology& topology);

}  // namespace lockstep::trainer
