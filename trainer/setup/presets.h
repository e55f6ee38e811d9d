// Settings for three kinds of network, chosen from the language-model study in
// docs/benchmarks/communication.md. core/config/presets.h describes how they are applied.
#pragma once

#include "core/config/options.h"

namespace lockstep::trainer {

[[nodiscard]] KindSchema preset_kind();

}  // namespace lockstep::trainer
