// What the config.json beside published weights says of their model, where names and shapes do not tell.
#pragma once

#include <string>
#include <vector>

#include "models/zoo/model.h"
#include "trainer/builtin/weights.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {

/// Compares the file's config with Model::foreign_facts(). Throws Fault::checkpoint, naming both values, for
/// one that a setting takes; returns a sentence on each of the others.
[[nodiscard]] std::vector<std::string> check_facts(const WeightFile& file, const models::Model& model);

}  // namespace lockstep::trainer
