// All settings of the `lockstep` command.
#pragma once

#include "trainer/setup/schema.h"

namespace lockstep::trainer {

/// trainer_schema() with the settings of the built-in models, losses and datasets.
[[nodiscard]] Schema config_schema();

}  // namespace lockstep::trainer
