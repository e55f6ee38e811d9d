// The settings that apply to any model and data: fixed sections, and the registries of components.
#pragma once

#include "core/config/options.h"

namespace lockstep::trainer {

[[nodiscard]] Schema trainer_schema();

}  // namespace lockstep::trainer
