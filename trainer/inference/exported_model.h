// Exports a trained model as a weight file or as a Hugging Face transformers directory.
#pragma once

#include <string>

#include "core/config/options.h"

namespace lockstep::trainer {

struct ExportOptions {
  std::string checkpoint;  ///< or run directory
  std::string run;         ///< run directory with the dataset schema, which may be absent
  std::string out;
  std::string format;  ///< "safetensors", "hdf5", "transformers", "torch" or "peft"
};

/// Writes the weights under the names of the model's ecosystem, together with class names and normalisation,
/// or tokenizer and config. Returns the number of tensors. Throws Fault::config for an unsupported format,
/// and Fault::checkpoint if the file cannot be written.
std::size_t export_model(const Config& config, const ExportOptions& options);

}  // namespace lockstep::trainer
