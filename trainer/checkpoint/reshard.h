// Loads per-rank state on any number of ranks. No rank receives the state of every old rank: optimizer
// tensors are read by the rank that updates them, and compression residuals are reduced.
#pragma once

#include <set>
#include <string>

#include "comm/collectives.h"
#include "trainer/checkpoint/checkpoint.h"

namespace lockstep::trainer {

/// Collective. If the optimizer was sharded, adds all its keys to the shared state: counters with their
/// values, and tensors as references to their files. Reading a reference as a tensor throws.
void index_optimizer_shards(Checkpoint& checkpoint, comm::Control& control);
/// Replaces the references of these parameters with their tensors.
void read_optimizer_shard(Checkpoint& checkpoint, const std::set<std::string>& parameters);
/// Collective. Replaces all references. Rank 0 reads the files.
void read_whole_optimizer(Checkpoint& checkpoint, comm::Control& control);

/// Collective. The "compression" scope of a single rank that stands for all old ranks: Compression::carry()
/// of it gives the same bits as carry() of each old rank in turn.
[[nodiscard]] StateMap merged_residuals(const Checkpoint& checkpoint, comm::Control& control);

}  // namespace lockstep::trainer
