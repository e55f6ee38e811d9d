// Semi-supervised experiments on a training split with boxes: hides the labels of all but the first samples,
// and optionally leaves out the samples without labels.
#pragma once

#include <cstdint>
#include <memory>

#include "core/config/options.h"
#include "data/dataset.h"

namespace lockstep::data {

/// Applies data.labelled_fraction, data.labelled_count and data.unlabelled; returns `set` itself if they
/// change nothing. Throws Fault::config if they are set for other targets than boxes, or if no labels remain.
[[nodiscard]] std::unique_ptr<Dataset> keep_labelled_share(std::unique_ptr<Dataset> set,
                                                           const Options& settings);

/// The index of the tensor that holds boxes; -1 if there is none.
[[nodiscard]] int box_tensor(const Dataset& set);

/// Reads the target of one sample, which must be boxes.
[[nodiscard]] bool is_labelled_sample(const Dataset& set, std::int64_t sample);

/// False if the target is boxes and no sample has labels. Does not read a set with one file per sample.
[[nodiscard]] bool has_labelled_sample(const Dataset& set);

}  // namespace lockstep::data
