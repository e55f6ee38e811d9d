// What `lockstep --version` prints.
#pragma once

#include <string>

namespace lockstep::cli {

/// The version, then a line for each library that the program runs with, and for the compiler.
[[nodiscard]] std::string version_text();
/// The same on one line.
[[nodiscard]] std::string version_line();

}  // namespace lockstep::cli
