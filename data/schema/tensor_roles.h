// Decides which tensors of a split are the input and the target, from the settings and the common names.
#pragma once

#include <optional>
#include <string>

#include "core/config/options.h"
#include "data/schema/hdf5_samples.h"

namespace lockstep::data {

struct TensorPair {
  std::string input, target;
};

/// Null if the part has no tensor of that name.
[[nodiscard]] StoredTensor* find_tensor(SplitPart& part, const std::string& name);

/// None for text, for super-resolution and forecasts of one field, and where the names do not decide.
[[nodiscard]] std::optional<TensorPair> find_pair(const SplitPart& part, const Options& settings);

/// Without a pair: the tensor that is both input and target under data.downsample or data.lead; otherwise
/// empty. Throws Fault::config if data.lead is set and there is no such tensor.
[[nodiscard]] std::string find_field(const SplitPart& part, const Options& settings);

/// find_pair() for evaluation data: a forecast keeps the roles that its tensors had in `trained`. Throws
/// Fault::data if the part lacks the input.
[[nodiscard]] std::optional<TensorPair> find_pair_like(const Dataset& trained, const SplitPart& part,
                                                       const Options& settings);

/// Sets the fact "mean_of" of an imported file that lacks it: importers measure the input that they recognise
/// by name.
void infer_measured_tensor(SplitPart& part);

/// Moves all other tensors to SplitPart::beside.
void keep_pair(SplitPart& part, const TensorPair& pair);

}  // namespace lockstep::data
