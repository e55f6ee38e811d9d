// Looks at the labels of a split before anything is trained on them: a wrong one costs no training, and a
// number of classes that nobody states is counted.
#pragma once

#include <cstdint>

#include "core/error.h"
#include "data/dataset.h"

namespace lockstep::data {

/// The error for a label outside [0, classes) of a sample.
[[nodiscard]] Error bad_label(const Dataset& dataset, std::int64_t sample, const TensorSpec& target,
                              std::int64_t label, std::int64_t classes);

/// One more than the largest label. Throws Fault::config, saying what the labels are, where that may not be
/// the number of classes: 255 far above the others, labels from 1 on, or masks too large to read whole.
[[nodiscard]] std::int64_t count_classes(const Dataset& dataset, int target, std::int64_t ignored);

/// Throws Fault::data naming the first sample with a label that is neither in [0, classes) nor `ignored`.
/// Reads every label of one a sample, and of masks evenly spaced ones, up to 16 million labels.
/// Returns true if it read all labels and none is ignored or missing.
bool check_labels(const Dataset& dataset, int target, std::int64_t classes, std::int64_t ignored);

}  // namespace lockstep::data
