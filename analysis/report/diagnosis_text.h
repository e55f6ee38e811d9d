// Formats the diagnosis of a run, in the same words for `lockstep report` and `lockstep watch`.
#pragma once

#include <array>
#include <cstddef>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "job/report/run_status.h"

namespace lockstep::report {

inline constexpr std::array<std::pair<std::string_view, double trainer::StepPhases::*>, 6> kPhaseNames{
    {{"data", &trainer::StepPhases::data},
     {"forward", &trainer::StepPhases::forward},
     {"backward", &trainer::StepPhases::backward},
     {"wait", &trainer::StepPhases::wait},
     {"optimizer", &trainer::StepPhases::optimizer},
     {"other", &trainer::StepPhases::other}}};

/// Of the known phases.
[[nodiscard]] double total_ms(const trainer::StepPhases& phases);

/// The `most` ranks that cause the longest waits; among equals, those that wait least themselves.
[[nodiscard]] std::vector<trainer::RankStatus> slowest_ranks(std::vector<trainer::RankStatus> ranks,
                                                             std::size_t most);

/// These three return "-" for an unknown value.
[[nodiscard]] std::string ms_text(double ms);
[[nodiscard]] std::string percent_text(double fraction);
[[nodiscard]] std::string time_text(double seconds);

/// The cause, its description and the gain, without the remedy.
[[nodiscard]] std::string verdict_text(const trainer::Verdict& verdict);
/// The utilisation and throttling of all GPUs; empty if there are none.
[[nodiscard]] std::string gpu_text(const std::vector<trainer::RankStatus>& ranks);

}  // namespace lockstep::report
