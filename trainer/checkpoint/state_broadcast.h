// Broadcasts saved state from the rank that read it, so that the file is read only once.
#pragma once

#include "comm/collectives.h"
#include "core/tensor/parameters.h"
#include "core/tensor/state.h"

namespace lockstep::trainer {

/// Collective, blocking. Returns the state of `root` on every rank; `state` is ignored on the other ranks.
[[nodiscard]] StateMap broadcast_state(StateMap state, int root, comm::Control& control);
/// Collective, blocking. Gives the tensor `name` the values that it has on rank 0.
void broadcast_tensor(const std::string& name, ParameterStore& store, comm::Control& control);

}  // namespace lockstep::trainer
