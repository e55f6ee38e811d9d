// A trained model for other programs: a file of weights, or a folder that Hugging Face transformers loads.
#pragma once

#include <string>

#include "core/config/options.h"

namespace lockstep::trainer {

struct ExportOptions {
  std::string checkpoint;  ///< or run directory
  std::string run;         ///< where the run says what it learned from; may know nothing
  std::string out;
  std::string format;  ///< "safetensors", "hdf5" or "transformers"
};

/// Writes the weights under the names of the model's ecosystem, and beside them what they need: names of
/// classes and normalisation, or tokenizer and config. Returns the number of tensors. Throws Fault::config
/// for a format that does not fit, Fault::checkpoint when the file cannot be written.
std::size_t export_model(const Config& config, const ExportOptions& options);

}  // namespace lockstep::trainer
