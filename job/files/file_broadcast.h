// Copies files between hosts, over a ring with one rank per host. The files are cut and joined into parts,
// each of which is read by one rank and forwarded to the others, so it crosses the link to a host once.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "comm/collectives.h"
#include "job/files/scratch_files.h"

namespace lockstep::trainer {

struct SourceFile {
  std::string path;
  std::int64_t bytes = 0;
};

/// Parses a listing that has "BYTES PATH" and a null character for each file.
[[nodiscard]] std::vector<SourceFile> read_sources(std::string_view listing);

/// What a node does if it cannot write its copy, or finds it corrupt.
enum class OnBadCopy : std::uint8_t { fail, report };

struct FileBroadcast {
  std::int64_t bytes_read = 0;  ///< the bytes that this rank has read from the sources
  std::string failure = {};     ///< with OnBadCopy::report: why the copies of this rank are incomplete
};

/// Collective. Copies `sources` to every node. The first rank of each node passes `copies`, or null if it
/// only forwards the files; the other ranks pass null. Each copy is read back and verified by hash. Throws
/// Fault::data for an unreadable source. `before_round` is called before each round, in which every node
/// reads at most 8 MiB. It may block to pause the copy.
[[nodiscard]] FileBroadcast broadcast_files(const std::vector<SourceFile>& sources,
                                            const ScratchFiles* copies, comm::World& world, double deadline_s,
                                            OnBadCopy on_bad_copy = OnBadCopy::fail,
                                            const std::function<void()>& before_round = {});

struct FileCopy {
  int from = 0;
  std::vector<int> to;
  SourceFile file;  ///< its path is the source on rank `from`, and the destination on the ranks `to`
};

/// Gets the bytes that all ranks have read so far, before each round. It cancels the copy by returning false,
/// which it must do on all ranks in the same round.
using CopyProgress = std::function<bool(std::int64_t)>;

/// Collective. Makes the copies, and verifies them by hash. Returns what has failed on this rank, or "".
/// After a failure on any rank, no copy may be used.
[[nodiscard]] std::string copy_files(const std::vector<FileCopy>& copies, comm::Collectives& collectives,
                                     const CopyProgress& on_progress = {});

/// "copied 2 files (1.5 GiB) to /scratch on each of 4 nodes in 3.1 s, reading them once".
[[nodiscard]] std::string stage_in_text(const std::vector<SourceFile>& sources, const std::string& place,
                                        int nodes, double seconds);

}  // namespace lockstep::trainer
