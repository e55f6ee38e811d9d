// State and functions that the MPI world, its transports and its mailboxes share. Includes mpi.h, so only
// source files of this directory may include it.
#pragma once

#include <mpi.h>

#include <atomic>
#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <vector>

#include "comm/failure/mpi_watch.h"
#include "comm/failure/report.h"
#include "comm/transport/host_transport.h"
#include "core/system/watchdog.h"

namespace lockstep::comm {

/// Shared by the world and its transports.
struct MpiJob {
  explicit MpiJob(MPI_Comm ranks) : world(ranks), watch(ranks) {}

  MPI_Comm world;
  Topology topology = 1;    ///< of `world`, which all transports span
  bool crowded = false;     ///< this node has more ranks than processors that they may run on
  bool cuda_aware = false;  ///< MPI moves GPU memory
  bool isolated = false;    ///< of run_isolated(): an error does not end the job
  MpiWatch watch;
  std::atomic<int> transports{0};   ///< rank 0's count names them
  std::vector<MPI_Win> windows;     ///< shared memory: lives until the end of the job
  std::vector<MPI_Comm> retired;    ///< of mailboxes, and of destroyed transports if `isolated`
  std::mutex windows_mutex;         ///< guards both
  std::vector<MPI_Comm> measured;   ///< communicators of mpi_baselines()
  std::atomic<bool> failed{false};  ///< a transport gave up: MPI cannot be finalised any more
  std::atomic<bool> speaks{false};  ///< the others leave it to this rank to tell why
};

/// Collective over `comm`, whose ranks share a node. Zeroed memory of `bytes` per rank, by rank, in a window
/// of the job; none when the node has no room for it.
[[nodiscard]] std::vector<std::byte*> share_window(MpiJob& job, MPI_Comm comm, std::size_t bytes);

/// Collective. MPI_Allreduce, MPI_Iallreduce, and MPI_Iallreduce of 16 parts at once, all waited for as MPI
/// does: spinning.
[[nodiscard]] std::vector<Baseline> mpi_baselines(MpiJob& job, const BenchedCall& call);

/// The MPI type of a dtype that MPI can sum; none for 16-bit floats.
[[nodiscard]] std::optional<MPI_Datatype> mpi_datatype(Dtype dtype);

/// For MPI calls that have no nonblocking form. Ends the process unless the result is destroyed in time.
[[nodiscard]] std::unique_ptr<Watchdog> limit_blocking_calls(const char* what, double deadline_s);
/// Collective. MPI_Comm_dup with a deadline.
[[nodiscard]] MPI_Comm duplicate_by(MpiJob& job, MPI_Comm comm, const Deadline& deadline);
/// Collective.
[[nodiscard]] std::unique_ptr<Mailbox> make_mpi_mailbox(const std::shared_ptr<MpiJob>& job, int rank,
                                                        double deadline_s);

/// Collective. A transport over a duplicate of `comm`.
[[nodiscard]] std::unique_ptr<Transport> make_mpi_transport(std::shared_ptr<MpiJob> job, MPI_Comm comm,
                                                            double deadline_s, std::int64_t piece_bytes);

/// What becomes of a wait that expired or is hopeless: asks the other ranks where they are on `transport` and
/// makes the report. Blocks for some seconds, longer where another rank reports first. MPI cannot be
/// finalised afterwards.
[[nodiscard]] Error report_expired(MpiJob& job, int transport, Expired expired);

/// Collective over `comm`, at the end of an isolated job. Returns the error that caused those of the other
/// ranks, stops the watch, and makes `job.failed` equal on all ranks. Throws if a rank does not arrive.
[[nodiscard]] std::optional<Error> agree_on_error(MpiJob& job, MpiJob& parent, MPI_Comm comm,
                                                  const std::optional<Error>& own, double deadline_s);

/// Why a transport could not be made: not all ranks came, or one is lost.
[[nodiscard]] Error not_all_came(MpiJob& job, const Deadline& deadline);
/// Collective. A number for a transport, the same on every rank.
[[nodiscard]] int number_transport(MpiJob& job, MPI_Comm comm, const Deadline& deadline);
/// Collective. A place on the watch for what is not an MPI transport.
[[nodiscard]] std::shared_ptr<Watchpost> make_mpi_watchpost(std::shared_ptr<MpiJob> job, MPI_Comm comm,
                                                            double deadline_s);

}  // namespace lockstep::comm
