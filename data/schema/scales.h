// Numbers in physical units, such as 285 K, lie far from what models learn well. This tells of them, and
// measures what brings targets there.
#pragma once

#include "core/config/options.h"
#include "data/schema/hdf5_samples.h"

namespace lockstep::data {

/// The fact that says that targets are stored in their units and fed as (x - target_mean) / target_deviation.
/// Without it a stated target_mean tells that stored targets are standardised already.
inline constexpr const char* kNormaliseTarget = "normalise_target";

/// A float tensor called as targets usually are.
[[nodiscard]] bool are_numbers_to_predict(const TensorSpec& tensor);

/// Notes pictures of 0 to 255 and inputs far from 1 that nothing normalises, with the settings that do.
void note_input_scale(Hdf5Samples& set, int input, const Options& settings);

/// For a training split whose tensor `target` holds numbers to predict: states their mean and deviation where
/// settings or files ask to normalise them, else notes numbers far from 1.
void scale_targets(Hdf5Samples& set, int target, const Options& settings);

}  // namespace lockstep::data
