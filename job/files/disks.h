// Which ranks see the same run directory, and the copies between those that do not. A *disk* is one view of
// the directory. The disk of rank 0 has the results and the checkpoints; the others are *remote*.
#pragma once

#include <filesystem>
#include <functional>
#include <set>
#include <string>

#include "comm/collectives.h"

namespace lockstep::trainer {

/// The default is one disk that all ranks share.
struct Disks {
  bool are_separate = false;  ///< the same on all ranks
  bool is_remote = false;     ///< this rank does not see the files of rank 0
  bool leads_remote = false;  ///< it is the lowest rank of a remote disk
};

/// Collective. Finds out which ranks share `directory`, and creates it on each disk unless there is one rank.
[[nodiscard]] Disks find_disks(const std::filesystem::path& directory, comm::Control& control);

/// Collective. Moves the file `own` of each remote rank that has one to `destination(rank)` on rank 0.
/// Returns what has failed on this rank, or "". After a failure, all ranks keep their files.
[[nodiscard]] std::string collect_files(const Disks& disks, const std::filesystem::path& own,
                                        const std::function<std::filesystem::path(int)>& destination,
                                        comm::Control& control);

/// Collective. Copies these files of rank 0's directory `source` to `destination` on each remote disk.
/// Returns what has failed on this rank, or "".
[[nodiscard]] std::string spread_files(const Disks& disks, const std::set<std::string>& names,
                                       const std::filesystem::path& source,
                                       const std::filesystem::path& destination, comm::Control& control);

}  // namespace lockstep::trainer
