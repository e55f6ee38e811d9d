// Values in physical units, such as 285 K, are too far from unit scale to train well. These functions warn
// about them and compute the statistics that standardise targets.
#pragma once

#include "core/config/options.h"
#include "data/schema/hdf5_samples.h"

namespace lockstep::data {

/// Metadata key: targets are stored in their original units and loaded as (x - target_mean) /
/// target_deviation. Without this key, a target_mean means that the stored targets are already standardised.
inline constexpr const char* kNormaliseTarget = "normalise_target";

/// Whether this is a float tensor with a common target name.
[[nodiscard]] bool is_regression_target(const TensorSpec& tensor);

/// With data.estimate_statistics, records the mean and standard deviation of evenly spaced inputs. Otherwise
/// adds a note, with suggested settings, on unnormalised inputs that range from 0 to 255 or are far from unit
/// scale.
void scale_inputs(Hdf5Samples& set, int input, const Options& settings);

/// For the regression targets of a training split: records their mean and standard deviation if the settings
/// or files request normalisation; otherwise adds a note if they are far from unit scale.
void scale_targets(Hdf5Samples& set, int input, int target, const Options& settings);

}  // namespace lockstep::data
