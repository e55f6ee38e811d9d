// Checks that the job has enough time left to reach and save a checkpoint.
#pragma once

#include <optional>
#include <string>

#include "tools/doctor/check.h"

namespace lockstep::doctor {

/// Duration in seconds of the run's latest checkpoint save, from its log; empty if there is none.
[[nodiscard]] std::optional<double> save_seconds(const std::string& run_directory);

/// `left_s`: seconds until the job's time limit; empty if none is known.
[[nodiscard]] Finding assess_time(std::optional<double> left_s, std::optional<double> save_s);

[[nodiscard]] Finding check_time(Job& job);

}  // namespace lockstep::doctor
