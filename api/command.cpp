// The `lockstep` command for the Python package. It is not part of the public API: like the executable, it
// handles signals and ends the process on an error.
#include "cli/command.h"

#include "trainer/external/python.h"

extern "C" int lockstep_private_main(int argc, char** argv,
                                     const lockstep::trainer::PythonFrontend* frontend) {
  lockstep::trainer::python_frontend() = frontend;
  return lockstep::cli::dispatch(argc, argv);
}
