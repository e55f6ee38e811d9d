// The choices that Lockstep makes by timing or from the machine, and that change the bits of a run. A
// checkpoint keeps them for a resume. This records them in arrivals.jsonl, and repeats them in a replay.
#pragma once

#include <string>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "core/device/device.h"
#include "core/tensor/state.h"

namespace lockstep::trainer {

/// A JSON object. `constants` is the state that every checkpoint of the run has.
[[nodiscard]] std::string automatic_choices(const Config& config, Device device, const StateMap& constants);

/// Collective. With sync.hybrid.replay, sets what `config` leaves to Lockstep as the original run had it;
/// otherwise returns `config`. `resumed` is the run directory that is being resumed, or empty. Throws
/// Fault::config if the log cannot be read.
[[nodiscard]] Config with_replayed_choices(const Config& config, const std::string& resumed,
                                           comm::Control& control);

}  // namespace lockstep::trainer
