// Library threads in builds without OpenMP: always one.
#include "core/threads.h"
#include "core/usable_cores.h"

namespace lockstep {

void set_library_threads(int /*threads*/) {}

int library_threads() { return 1; }

int usable_cores() { return 1; }

}  // namespace lockstep
