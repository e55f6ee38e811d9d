// Loads per-rank state on any number of ranks. No rank receives the state of every old rank: optimizer
// tensors are read by the rank that updates them, and compression residuals are reduced.
#pragma once

#include <span>
#include <string>

#include "comm/collectives.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/tensor_piece.h"

namespace lockstep::trainer {

/// A StateFilter for load_latest_checkpoint() that leaves the optimizer's state to the functions below.
[[nodiscard]] bool outside_optimizer(const std::string& key, Dtype dtype);
/// Collective. Adds the optimizer's keys to the shared state, whether or not it was sharded: counters with
/// their values, and tensors as references to their files. Reading a reference as a tensor throws.
void index_optimizer_state(Checkpoint& checkpoint, comm::Control& control);
/// Replaces the references of these pieces' tensors with the pieces. Throws Fault::checkpoint unless the
/// files hold all their elements.
void read_optimizer_shard(Checkpoint& checkpoint, std::span<const TensorPiece> pieces);
/// Collective. The same if all ranks need the same pieces: rank 0 reads the files.
void read_whole_optimizer(Checkpoint& checkpoint, std::span<const TensorPiece> pieces,
                          comm::Control& control);
/// Whether `saved`, the optimizer scope of a replica, has these pieces of all buffers in the checkpoint.
[[nodiscard]] bool has_pieces(const StateReader& saved, const Checkpoint& checkpoint,
                              std::span<const TensorPiece> pieces);

/// Collective. The "compression" scope of a single rank that stands for all old ranks: Compression::carry()
/// of it gives the same bits as carry() of each old rank in turn.
[[nodiscard]] StateMap merged_residuals(const Checkpoint& checkpoint, comm::Control& control);

}  // namespace lockstep::trainer
