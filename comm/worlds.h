// The ways to get a World.
#pragma once

#include <memory>
#include <string>

#include "comm/transport.h"

namespace lockstep::comm {

/// UCX starts the CUDA driver when it loads its CUDA module. A later change of CUDA_VISIBLE_DEVICES then has
/// no effect, and forked processes cannot use CUDA. UCX reads this variable as soon as it is loaded.
inline constexpr const char *kUcxModulesVariable = "UCX_MODULES", *kUcxModulesWithoutCuda = "^cuda";

/// One rank, no peers.
[[nodiscard]] std::unique_ptr<World> make_self_world();

/// Initialises MPI (MPI_THREAD_MULTIPLE) and finalises it when destroyed; one per process. Throws
/// Fault::communication when the launcher started more ranks than MPI sees (SLURM_NTASKS against the
/// communicator's size), naming the cure.
/// When it is destroyed it waits for all ranks to come there (for at most a minute); while an exception
/// unwinds, or after a transport failed, it leaves MPI as it is: print, then call abort_job().
[[nodiscard]] std::unique_ptr<World> make_mpi_world(int* argc, char*** argv);
/// Collective. The ranks of a communicator, given by its Fortran handle. The caller initialises MPI with
/// MPI_THREAD_MULTIPLE and finalises it.
[[nodiscard]] std::unique_ptr<World> make_mpi_world(int communicator);

struct CarriedMessage {
  void* data;
  std::int64_t bytes;
  std::int32_t peer, is_send;
};
inline constexpr std::size_t kCarryErrorBytes = 1024;
/// Starts the messages in order, none of which is empty or addresses this rank, and returns 0 once all are
/// done. Messages match by peer, tag and order. After a failure or `deadline_s`, it writes the reason to
/// `error` and returns 1. Several threads may call it at once.
using Carry = int (*)(const CarriedMessage* messages, int count, int tag, double deadline_s, char* error);
/// Ranks that the caller has connected, without MPI. It has no mailbox and detects no lost rank.
[[nodiscard]] std::unique_ptr<World> make_carried_world(Carry carry, int rank, Topology topology);

/// "Open MPI 4.1.4": the MPI library that the program runs with. Needs no job.
[[nodiscard]] std::string mpi_library();

/// Ends the whole job at once with `exit_code`, without destructors; for `main` after the message was
/// printed. Flushes the standard streams first (MPI_Abort loses what is buffered). Without MPI it ends this
/// process.
[[noreturn]] void abort_job(int exit_code);

}  // namespace lockstep::comm
