// The settings that apply to any model and data: fixed sections, and the registries of components.
#pragma once

#include "core/config/options.h"

namespace lockstep::trainer {

/// `allreduce.name` when nobody names one; a name for the config alone: schedule_name() says what it stands
/// for.
inline constexpr std::string_view kDefaultSchedule = "by_place";

[[nodiscard]] Schema trainer_schema();

}  // namespace lockstep::trainer
