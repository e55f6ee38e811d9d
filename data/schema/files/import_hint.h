// Finds the command that converts an HDF5 file whose samples are not plain arrays.
#pragma once

#include <string>
#include <vector>

#include "core/error.h"
#include "data/schema/split_tensors.h"

namespace lockstep::data {

struct ImportHint {
  std::string text = {};    ///< ends with the command; empty for an ordinary file
  bool is_certain = false;  ///< the file cannot be read as it is
};

/// `files` are paths or globs; the first file stands for all. The result is empty if that cannot be read.
[[nodiscard]] ImportHint import_hint(const std::vector<std::string>& files, const WantedTensors& wanted = {});

/// Returns an error of reading `files`, with their import_hint() if they have one.
[[nodiscard]] Error with_import_hint(const Error& error, const std::vector<std::string>& files,
                                     const WantedTensors& wanted = {});

}  // namespace lockstep::data
