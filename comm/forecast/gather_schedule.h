// The all-gather of compressed payloads as a Schedule, so that it can be simulated like an all-reduce.
#pragma once

#include <memory>

#include "comm/allreduce/schedule.h"

namespace lockstep::comm {

/// In its plans, `count` is the number of elements that each rank contributes.
[[nodiscard]] std::unique_ptr<Schedule> make_gather_schedule();

}  // namespace lockstep::comm
