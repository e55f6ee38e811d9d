// Selects the samples that an importer holds out for another split. The selection is stratified, so that even
// a small split preserves the class proportions.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

namespace lockstep::data {

/// Whether each sample is held out, given its class (any integers; all equal if there are no classes). Holds
/// out `fraction` of all samples, rounded. Each class contributes its exact share, rounded down or up, and
/// keeps at least one sample. Deterministic in (classes, fraction, seed); 0 <= fraction < 1.
[[nodiscard]] std::vector<bool> stratified_holdout(std::span<const std::int32_t> classes, double fraction,
                                                   std::uint64_t seed);

/// Holds out the last `count` samples, for data without classes whose order may matter.
[[nodiscard]] std::vector<bool> tail_holdout(std::int64_t samples, std::int64_t count);

}  // namespace lockstep::data
