// Hands a saved state from the rank that has read it to all others, so that a file is read once.
#pragma once

#include "comm/collectives.h"
#include "core/tensor/state.h"

namespace lockstep::trainer {

/// Collective, blocking. Every rank gets the state that `root` gives; what others give is dropped.
[[nodiscard]] StateMap pass_on(StateMap state, int root, comm::Control& control);

}  // namespace lockstep::trainer
