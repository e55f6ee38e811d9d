// Warns about synchronisation settings that converged much more slowly than bulk-synchronous training in the
// language-model study (bench/rules/study.py).
#pragma once

#include <string>

#include "trainer/step/options.h"

namespace lockstep::trainer {

/// A warning that names the setting to change, or an empty string.
[[nodiscard]] std::string convergence_warning(const SyncOptions& sync);

/// Returns the note for a run whose preset compresses or relaxes the synchronisation, or an empty text.
[[nodiscard]] std::string lossy_preset_note(const Config& config);

}  // namespace lockstep::trainer
