// For a file whose samples cannot be found: shows what it holds, and how to select from it.
#pragma once

#include <string>
#include <vector>

#include "core/error.h"

namespace lockstep::data {

inline constexpr const char* kHdf5Pattern =
    "`lockstep data import hdf5` selects samples with --tensors '[input=SOURCE, label=SOURCE]', or target= "
    "for regression. "
    "A source is /DATASET, /DATASET/MEMBER or /OBJECT@ATTRIBUTE; * matches any name, label=* takes that name "
    "as the class, and + joins columns";

inline constexpr const char* kNumpyPattern =
    "`lockstep data import numpy` selects arrays with a row per sample: --tensors '[input=ARRAY, "
    "label=ARRAY]'";

/// What the file holds, and `pattern`. Empty if the file is Lockstep's own, has an input and a target with
/// the usual names, or cannot be read.
[[nodiscard]] std::string contents_hint(const std::string& path, const char* pattern = kHdf5Pattern);

/// Returns `error` with the contents_hint() of the first of `files`.
[[nodiscard]] Error with_contents(const Error& error, const std::vector<std::string>& files,
                                  const char* pattern = kHdf5Pattern);

}  // namespace lockstep::data
