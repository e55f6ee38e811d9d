// Says what a model gets from a dataset: the input, the target and the normalisation, with the ranges of
// their values. It is the safety net for files whose conventions Lockstep misreads.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/dataset.h"
#include "data/source.h"

namespace lockstep::data {

struct SummaryOptions {
  const Dataset* evaluated = nullptr;  ///< its values are compared with those of the training split
  std::map<std::string, std::string> origins = {};  ///< by tensor: where an importer has read it
  int width = 9;                                    ///< of the labels
};

/// Reads a few samples. `settings` is the "data" section. Throws like make_assembler().
[[nodiscard]] ReadSummary summarise_reading(const Dataset& trained, const Options& settings,
                                            const SummaryOptions& options = {});

/// The same for the inputs of `predict`, which are compared with the facts "input_mean" and "input_variance".
[[nodiscard]] ReadSummary summarise_inputs(const Dataset& asked, const Options& settings,
                                           const SummaryOptions& options);

/// The number of parts of a sample that may have units of their own.
[[nodiscard]] std::int64_t columns_or_channels(const TensorSpec& tensor, const Options& settings);

}  // namespace lockstep::data
