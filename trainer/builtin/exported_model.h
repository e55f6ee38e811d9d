// Exports trained weights as a file or as a Hugging Face transformers directory.
#pragma once

#include <map>
#include <string>

#include "trainer/builtin/configured_workload.h"

namespace lockstep::trainer {

/// ExportOptions::format, or else the format that the output's name suggests.
[[nodiscard]] std::string export_format(const ExportOptions& options);
/// Throws unless `format` is safetensors or hdf5, and `out` can be written as such a file.
void check_weight_file(const std::string& format, const std::string& out);
/// The class names and normalisation of the run, which are stored as metadata of the weights.
[[nodiscard]] std::map<std::string, std::string> export_metadata(const Config& config,
                                                                 const std::string& run);

}  // namespace lockstep::trainer
