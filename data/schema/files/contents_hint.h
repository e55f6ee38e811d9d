// For a file whose samples cannot be found: shows what it holds, and how to select from it.
#pragma once

#include <string>
#include <vector>

#include "core/error.h"

namespace lockstep::data {

inline constexpr const char* kOtherLayoutsHint =
    "for a layout that the importer cannot express, read the files in a model file's dataset(): see 'Other "
    "layouts' in docs/guides/importing-data.md";

/// Empty if the file is Lockstep's own, has an input and a target with the usual names, or cannot be read.
[[nodiscard]] std::string contents_hint(const std::string& path);

/// Returns `error` with the contents_hint() of the first of `files`.
[[nodiscard]] Error with_contents(const Error& error, const std::vector<std::string>& files);

}  // namespace lockstep::data
