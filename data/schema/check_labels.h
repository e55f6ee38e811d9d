// Scans the labels of a split before training, to reject invalid labels early and to infer the number of
// classes if it is not specified.
#pragma once

#include <cstdint>

#include "core/error.h"
#include "data/dataset.h"

namespace lockstep::data {

/// The error for a label outside [0, classes) of a sample.
[[nodiscard]] Error bad_label(const Dataset& dataset, std::int64_t sample, const TensorSpec& target,
                              std::int64_t label, std::int64_t classes);

/// The largest label plus 1. Throws Fault::config, describing the labels, if the result is ambiguous: 255 far
/// above the other labels, labels that start at 1, or masks too large to scan completely.
[[nodiscard]] std::int64_t count_classes(const Dataset& dataset, int target, std::int64_t ignored);

/// Throws Fault::data naming the first sample with a label that is neither in [0, classes) nor `ignored`.
/// Reads all scalar labels, or evenly spaced masks up to 16 million labels, within Dataset::scan_limit().
/// Returns true if it read all labels and none is ignored or missing.
bool check_labels(const Dataset& dataset, int target, std::int64_t classes, std::int64_t ignored);

}  // namespace lockstep::data
