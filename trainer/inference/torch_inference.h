// Evaluation and prediction on the own dataset of a PyTorch model, and export.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "trainer/inference/evaluation_run.h"
#include "trainer/inference/exported_model.h"
#include "trainer/inference/prediction_run.h"

namespace lockstep::trainer {

/// Collective.
[[nodiscard]] Evaluation evaluate_torch(const Config& config, const std::string& weights,
                                        const data::DataSource& source, comm::World& world,
                                        comm::Control& control);

/// `inputs` are files, directories or names of splits. Returns the number of predictions.
std::int64_t predict_torch(const Config& config, const std::string& weights,
                           const std::vector<std::string>& inputs, const PredictionOptions& options);

/// Writes the state dict, with `facts` as metadata. Returns the number of tensors.
std::size_t export_torch(const Config& config, const ExportOptions& options,
                         const std::map<std::string, std::string>& facts);

}  // namespace lockstep::trainer
