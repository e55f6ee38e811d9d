// Library threads in builds without OpenMP: always one.
#include "core/system/threads.h"
#include "core/system/usable_cores.h"

namespace lockstep {

void set_library_threads(int /*threads*/) {}

int library_threads() { return 1; }

int usable_cores() { return 1; }

}  // namespace lockstep
