// The communication pattern that compressed values really take, and its description for logs and studies.
#pragma once

#include <string>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "comm/compress/options.h"

namespace lockstep::comm {

/// Returns the algorithm whose plan dense payloads follow, or null for the two-shot exchange. `named` is the
/// user's choice, or null. Without one that has a plan of messages, it is `hierarchical`.
[[nodiscard]] const Schedule* payload_algorithm(const Schedule* named, const Topology& topology);

/// Returns the pattern of a compressor, such as "ring all-reduce", "two-shot exchange" or "all-gather".
[[nodiscard]] std::string pattern_name(const std::string& compressor, const CompressionOptions& options,
                                       const Topology& topology);
/// Returns whether one of the compressors can send its payloads along any plan.
[[nodiscard]] bool follows_plans(const CompressionOptions& options);
/// Returns a sentence for each compressor that cannot follow the algorithm that the user has named.
[[nodiscard]] std::vector<std::string> other_pattern_notes(const CompressionOptions& options);

/// Returns the sentence "int8 sends 25.2 % of the bytes ...", as a warning if that saves next to nothing.
[[nodiscard]] std::string compressed_share_text(const std::string& compressor, double share);

}  // namespace lockstep::comm
