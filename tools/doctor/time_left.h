// Whether the job has time enough to come to a checkpoint and to save it.
#pragma once

#include <optional>
#include <string>

#include "tools/doctor/check.h"

namespace lockstep::doctor {

/// Seconds that the run in this folder took for its newest checkpoint, as its log tells; empty without one.
[[nodiscard]] std::optional<double> save_seconds(const std::string& run_directory);

/// `left_s`: until the batch system ends the job; empty: nobody says so.
[[nodiscard]] Finding judge_time(std::optional<double> left_s, std::optional<double> save_s);

[[nodiscard]] Finding check_time(Job& job);

}  // namespace lockstep::doctor
