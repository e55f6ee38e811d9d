// Checkpoints: checkpoints/step-N/{manifest.json, shared.h5, rank-R.h5} in the run directory. `shared` is
// what all ranks hold alike (by slot name, canonical), `mine` what differs per rank; ranks with the most
// common state share one file. A checkpoint appears
// whole or not at all: it is written aside, flushed and renamed, then `latest` is pointed at it. Files carry
// checksums; a damaged or foreign one is refused by name and the one before is used.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "core/tensor/state.h"
#include "job/files/checkpoint_steps.h"
#include "job/files/disks.h"
#include "trainer/checkpoint/state_file.h"

namespace lockstep::trainer {

struct Checkpoint {
  std::int64_t step = 0;    ///< updates done
  std::string fingerprint;  ///< of the config that a resumed run must repeat
  StateMap shared;
  StateMap mine;
  int ranks = 0;  ///< of a loaded one: how many wrote it
  /// Not scheduled by a setting, so it is deleted once a newer checkpoint exists.
  bool periodic = false;
  std::string directory = {};       ///< of a loaded one
  std::vector<int> writers = {};    ///< of a loaded one, by old rank: the rank whose file holds its state
  std::shared_ptr<void> copy = {};  ///< on a remote disk, `directory` is a copy that lives as long as this
};

struct KeepRule {
  std::int64_t newest = 2;           ///< how many to keep
  std::optional<std::int64_t> best;  ///< a step whose checkpoint is kept besides
};

/// Collective, blocking. Rank 0 writes shared.h5 and the manifest, and ranks with state of their own a file
/// each, which all end up on rank 0's disk. Returns the path relative to the run directory. Throws
/// Fault::checkpoint (disk full, unwritable) on every rank, leaving older checkpoints valid and no litter.
[[nodiscard]] std::string save_checkpoint(const std::string& run_directory, const Checkpoint& checkpoint,
                                          const KeepRule& keep, comm::Control& control,
                                          const Disks& disks = {});

/// The same by any one rank, without the others, whose own state must equal this rank's. Ranks on any hosts
/// may do so at once, for any steps, and may be killed meanwhile. An intact checkpoint of the step is kept.
/// If there is a newer one, the links stay as they are and nothing is pruned. Throws Fault::checkpoint or
/// std::filesystem_error.
[[nodiscard]] std::string save_checkpoint_alone(const std::string& run_directory,
                                                const Checkpoint& checkpoint, const KeepRule& keep, int rank,
                                                int ranks);

/// For rank 0. The checkpoint of `step` is one that was asked for, if it was a guard.
void keep_checkpoint(const std::string& run_directory, std::int64_t step, const KeepRule& keep);
/// For rank 0. What became known after the checkpoint of `step` was written: a run that loads it finds
/// `later` in place of the same keys of the shared state. Throws Fault::checkpoint or std::filesystem_error.
void add_to_checkpoint(const std::string& run_directory, std::int64_t step, const StateMap& later);

/// Collective, blocking. The newest whole checkpoint, the same on every rank; empty when there is none at
/// all. Every file is verified by one rank; `mine` is read if the number of ranks is unchanged. Damaged ones
/// are named in `notes` and passed over. Throws Fault::checkpoint when there are checkpoints but none is
/// whole. Reads only the `wanted` entries.
[[nodiscard]] std::optional<Checkpoint> load_latest_checkpoint(const std::string& run_directory,
                                                               comm::Control& control,
                                                               std::vector<std::string>& notes,
                                                               const StateFilter& wanted = {},
                                                               const Disks& disks = {});

/// The verified file with what old rank `old` saved for itself, of a loaded checkpoint.
[[nodiscard]] std::string file_of_rank(const Checkpoint& checkpoint, int old);
/// Collective, blocking. The contents of that file on every rank.
[[nodiscard]] StateMap state_of_rank(const Checkpoint& checkpoint, int old, comm::Control& control);

/// Returns the verified file with the shared part of one checkpoint (a step-N directory, its manifest.json,
/// or a run directory: the newest). The files of single ranks are not checked.
[[nodiscard]] std::string shared_state_file(const std::string& path);

}  // namespace lockstep::trainer
