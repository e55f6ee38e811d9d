// The `lockstep` command for the Python package. It is not part of the public API: like the executable, it
// handles signals and ends the process on an error.
#include "cli/command.h"

#include "comm/transport.h"
#include "core/system/launcher.h"
#include "job/frontend/python.h"

extern "C" int lockstep_private_main(int argc, char** argv,
                                     const lockstep::trainer::PythonFrontend* frontend) {
  lockstep::trainer::python_frontend() = frontend;
  lockstep::trainer::python_world() = nullptr;  // that of an earlier command in this process is gone
  return lockstep::cli::dispatch(argc, argv);
}

/// This process in the command's job. Until training has begun, only the launcher's variables are available,
/// and the local values are left unchanged.
extern "C" void lockstep_private_place(int* rank, int* size, int* local_rank, int* local_size) {
  if (const lockstep::comm::World* world = lockstep::trainer::python_world()) {
    *rank = world->rank();
    *size = world->size();
    *local_rank = world->local_rank();
    *local_size = world->local_size();
    return;
  }
  const lockstep::Launch launch = lockstep::read_launch();
  *rank = launch.rank;
  *size = launch.ranks;
}
