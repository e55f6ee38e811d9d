#include "core/system/wrapped_rank.h"

#include <unistd.h>

#include <string>

#include "core/system/launcher.h"

namespace lockstep {

bool is_wrapped_rank() {
  const char* const wrapper = environment_variable(kWrapperVariable);
  return wrapper != nullptr && std::to_string(::getppid()) == wrapper;
}

bool announce_abort() { return is_wrapped_rank() && ::kill(::getppid(), kAbortSignal) == 0; }

}  // namespace lockstep
