// Inference on unlabelled samples.
#pragma once

#include <string>
#include <vector>

#include "data/inference/sample_schema.h"
#include "trainer/builtin/configured_workload.h"

namespace lockstep::trainer {

/// Single process. Runs the model with the weights in `file` on the inputs that were passed to samples.ask().
/// Throws Fault::checkpoint for weights of a different model and Fault::data for an unreadable sample,
/// leaving no output behind.
void predict(const Config& config, const std::string& file, const data::SampleSchema& samples,
             const PredictionOptions& options);

/// The same for texts, one per file: the classes are the possible next tokens. `encoding` is as for
/// data::TextFile.
void predict_next(const Config& config, const std::string& file, const data::SampleSchema& known,
                  const std::vector<std::string>& texts, const std::string& encoding,
                  const PredictionOptions& options);

}  // namespace lockstep::trainer
