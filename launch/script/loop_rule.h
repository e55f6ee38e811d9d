// The synchronisation rule of a script or of a DistributedOptimizer. python/lockstep/_base/relaxed/ applies
// it.
#pragma once

#include <nlohmann/json_fwd.hpp>

#include "core/config/options.h"

namespace lockstep::launch {

/// Throws Fault::config for a rule, or a setting of one, that needs Lockstep's training loop.
void check_loop_rule(const Config& config);

/// Returns the fields of Rule in python/lockstep/_base/relaxed/rule.py, or null if training on `ranks` ranks
/// is bulk-synchronous. It reads the settings that take effect. Throws Fault::config if the groups do not
/// divide the ranks, unless the run is `resumed`.
[[nodiscard]] nlohmann::json loop_rule(const Config& config, int ranks, bool resumed);

}  // namespace lockstep::launch
