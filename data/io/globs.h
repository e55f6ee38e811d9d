// Expands the paths and glob patterns that a user gives.
#pragma once

#include <string>
#include <vector>

namespace lockstep::data {

/// The files that paths and globs name, in the order given, each glob sorted. Throws Fault::data for one that
/// matches nothing.
[[nodiscard]] std::vector<std::string> expand_globs(const std::vector<std::string>& patterns);

}  // namespace lockstep::data
