// Details of the MPI transport for the `lockstep` command, the C API and tests.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>

#include "comm/transport.h"
#include "core/error.h"

namespace lockstep::comm {

struct MpiOptions {
  /// The most bytes of one MPI message; longer ones are split, because MPI counts are `int`.
  std::int64_t piece_bytes = std::int64_t{1} << 30;
  /// How long a rank that is done waits for the others before it gives up on an orderly end.
  double farewell_s = 60;
  /// How long the ranks may take to connect before the process exits; 0: no limit.
  double start_s = 300;
  /// Whether the report of a timeout has stack traces. Taking them installs a signal handler.
  bool stack_traces = true;
  /// Called from another thread when `start_s` has passed, just before the process exits. Must not throw.
  std::function<void(const Error&)> on_start_timeout = {};
};
/// Options under which the start and the end of MPI have the timeout `deadline_s`. A very short one is raised
/// to what this process has shown that starting may take.
[[nodiscard]] MpiOptions mpi_options_with_deadline(double deadline_s);
/// make_mpi_world() of worlds.h with these details.
[[nodiscard]] std::unique_ptr<World> make_mpi_world(int* argc, char*** argv, const MpiOptions& options);

}  // namespace lockstep::comm
