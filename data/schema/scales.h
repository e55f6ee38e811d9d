// Values in physical units, such as 285 K, are too far from unit scale to train well. These functions warn
// about them and compute the statistics that standardise targets.
#pragma once

#include "core/config/options.h"
#include "data/schema/hdf5_samples.h"

namespace lockstep::data {

/// Metadata key: the hosts have stored different statistics.
inline constexpr const char* kStatisticsOfAShard = "statistics_of_a_shard";

/// Metadata key: targets are stored in their original units and loaded as (x - target_mean) /
/// target_deviation. Without this key, a target_mean means that the stored targets are already standardised.
inline constexpr const char* kNormaliseTarget = "normalise_target";

/// Metadata keys. The first says how the statistics of the input were found, unless they are its attributes.
/// The second is the stored value that stands for 1, if the type of the input does not imply it. The third is
/// the largest stored input of a few training samples, and the last is the run's data.statistics.
inline constexpr const char* kStatisticsSource = "statistics_source";
inline constexpr const char* kInputUnit = "input_unit";
inline constexpr const char* kLargestInput = "largest_input";
inline constexpr const char* kStatisticsRule = "statistics";

/// What a run stores for data.statistics=auto. Runs that stored "auto" have used what is now "sampled".
inline constexpr const char* kCompleteStatistics = "complete";

/// Whether this is a float tensor with a common target name.
[[nodiscard]] bool is_regression_target(const TensorSpec& tensor);

/// Records the mean and standard deviation of evenly spaced inputs, if data.estimate_statistics or
/// data.statistics asks for that. Otherwise adds a note, with suggested settings, on unnormalised inputs that
/// range from 0 to 255 or are far from unit scale.
void scale_inputs(Hdf5Samples& set, int input, const Options& settings);

/// For the regression targets of a training split: records their mean and standard deviation if the settings
/// or files request normalisation; otherwise adds a note if they are far from unit scale.
void scale_targets(Hdf5Samples& set, int input, int target, const Options& settings);

/// Returns the factor that brings inputs of type `dtype` into the range of the stored training inputs, which
/// are the tensor `input` of `trained`. It is 1 unless exactly one of them is 8-bit, and the other ranges
/// from 0 to 1. `largest` is the largest of some of these inputs.
[[nodiscard]] double factor_to_training(Dtype dtype, double largest, const Dataset& trained, int input,
                                        const Options& settings);

/// For another split: scales its inputs like those of `trained`, if only one of them is 8-bit.
void match_input_unit(Hdf5Samples& set, int input, const Dataset& trained, const Options& settings);

}  // namespace lockstep::data
