// Warns about synchronisation settings that converged much more slowly than bulk-synchronous training in the
// language-model study (bench/rules/study.py).
#pragma once

#include <string>

#include "trainer/step/options.h"

namespace lockstep::trainer {

/// A warning that names the setting to change, or an empty string.
[[nodiscard]] std::string convergence_warning(const SyncOptions& sync);

}  // namespace lockstep::trainer
