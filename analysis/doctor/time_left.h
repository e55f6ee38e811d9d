// Checks that the job has enough time left to reach and save a checkpoint.
#pragma once

#include <optional>

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

/// `left_s`: seconds until the job's time limit; empty if none is known.
[[nodiscard]] Finding assess_time(std::optional<double> left_s, std::optional<double> save_s);

[[nodiscard]] Finding check_time(Job& job);

}  // namespace lockstep::doctor
