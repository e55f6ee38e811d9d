// The input normalisation that timm (config.json) and transformers (preprocessor_config.json) publish with
// pretrained weights.
#pragma once

#include <optional>
#include <string>
#include <vector>

namespace lockstep::trainer {

/// Inputs are (x - mean) / deviation, with one value or one per channel. 8-bit images have x in [0, 1].
struct InputScale {
  std::vector<double> mean, deviation;
};

/// `weights` is a model folder or its weight file. Empty if no normalisation is published there. Throws
/// Fault::checkpoint naming the file if the published values are invalid.
[[nodiscard]] std::optional<InputScale> published_normalisation(const std::string& weights);

}  // namespace lockstep::trainer
