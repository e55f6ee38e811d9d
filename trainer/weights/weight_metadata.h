// Checks the config.json of pretrained weights for model properties that names and shapes do not reveal.
#pragma once

#include <string>
#include <vector>

#include "models/weight_conventions.h"
#include "trainer/weights/weight_file.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer {

/// Compares the file's config with Model::foreign_facts(). Throws Fault::checkpoint with both values for a
/// mismatch that a setting can fix; returns a note for each other mismatch.
[[nodiscard]] std::vector<std::string> check_weight_metadata(const WeightFile& file,
                                                             const models::WeightConventions& model);

}  // namespace lockstep::trainer
