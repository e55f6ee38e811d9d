// Copies files to every node: a ring of one rank a node, in which each part of a file is read by one of them
// and passed on to the others.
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

/// Collective; the first rank of each node gives its `copies`, the others null: they keep pace. Returns how
/// many bytes this rank read from the sources. Each copy is read back and compared by a hash with what was
/// read. Throws Fault::data for a source that cannot be read, a disk that refuses, and a copy that differs.
[[nodiscard]] std::int64_t relay_parts(const std::vector<SourceFile>& sources, const ScratchFiles* copies,
                                       std::unique_ptr<comm::Collectives> collectives,
                                       const comm::Topology& topology);

}  // namespace lockstep::trainer
