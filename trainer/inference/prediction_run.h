// What a trained model says to samples that nobody labelled.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/inference/sample_schema.h"

namespace lockstep::trainer {

struct PredictionOptions {
  std::string output;                                 ///< as make_answer_writer(); empty: the terminal
  std::function<void(const std::string&)> note = {};  ///< told what was made of the weight file
};

/// One process. Asks the model with the weights in `file` about the samples that `samples` were given by
/// ask(). Throws Fault::checkpoint for weights of another model, Fault::data for a sample that cannot be
/// read; then no output is left behind.
void predict(const Config& config, const std::string& file, const data::KnownSamples& samples,
             const PredictionOptions& options);

/// The same for texts, a file each: the classes are the tokens that may follow it. `encoding` as
/// data::TextFile takes it.
void predict_next(const Config& config, const std::string& file, const data::KnownSamples& known,
                  const std::vector<std::string>& texts, const std::string& encoding,
                  const PredictionOptions& options);

}  // namespace lockstep::trainer
