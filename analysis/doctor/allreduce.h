// Connects the GPUs as training would, normally with NCCL, and verifies an all-reduce.
#pragma once

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

/// Collective. Throws Fault::communication unless an all-reduce of integers on `device` is exact.
void verify_allreduce(comm::Collectives& collectives, Device device);

[[nodiscard]] Finding check_allreduce(Job& job);

}  // namespace lockstep::doctor
