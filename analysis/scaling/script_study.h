// What a study of a script (`lockstep scale -- train.py`) has to assume and disclose. The script decides how
// many samples a step has, so the scaling mode is an assumption. It is checked against the number of input
// elements that rank 0 passed to its model.
#pragma once

#include <string>
#include <vector>

#include "analysis/scaling/study.h"

namespace lockstep::scaling {

/// Switches a study whose mode the user left open to strong scaling if the inputs show that the script
/// divides a fixed batch among its ranks. Does nothing to other studies.
void infer_scaling_mode(Study& study);

/// Gives the points of `before` the batch sizes that `study` assumes, unless placeholders pass those to the
/// script. A corrected assumption then needs no new launches.
void adopt_assumed_batches(const Study& study, Study& before);

/// The first property in which the scripts of two studies differ, as a sentence; empty if they agree.
[[nodiscard]] std::string script_difference(const Study& before, const Study& now);

/// The functions below return nothing for the study of a config.
/// Measurements that invalidate the speed-ups.
[[nodiscard]] std::vector<std::string> script_disclosures(const Study& study);
/// The assumed batch sizes, and uneven step times.
[[nodiscard]] std::vector<std::string> script_caveats(const Study& study);

/// Returns where {name} is in the word, but not ${name}; npos if nowhere.
[[nodiscard]] std::size_t find_placeholder(const std::string& word, const std::string& name,
                                           std::size_t from = 0);
[[nodiscard]] bool has_placeholder(const std::vector<std::string>& command, const std::string& name);
/// Whether a KEY=VALUE of a sweep is for the placeholder {KEY} of the command, and no setting of Lockstep.
[[nodiscard]] bool is_argument(const std::vector<std::string>& command, const std::string& setting);
[[nodiscard]] std::vector<std::string> without_arguments(const std::vector<std::string>& command,
                                                         std::vector<std::string> settings);

}  // namespace lockstep::scaling
