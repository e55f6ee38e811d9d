// What a script or a DistributedOptimizer takes from the trainer's registry of synchronisation rules: their
// settings, and the rule that python/lockstep/_base/relaxed/ applies.
#pragma once

#include <nlohmann/json_fwd.hpp>

#include "core/config/options.h"

namespace lockstep::cli {

/// The defaults of a training loop that is not Lockstep's.
[[nodiscard]] Config default_loop_config();

/// Returns the fields of Rule in python/lockstep/_base/relaxed/rule.py, or null if training on `ranks` ranks
/// is bulk-synchronous. It reads the settings that take effect. Throws Fault::config if the groups do not
/// divide the ranks, unless the run is `resumed`.
[[nodiscard]] nlohmann::json loop_rule(const Config& config, int ranks, bool resumed);

}  // namespace lockstep::cli
