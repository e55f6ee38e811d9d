// Where tests find files. The paths are compiled into one small object, so that all other objects are the
// same in every checkout and a compiler cache can share them.
#pragma once

#include <filesystem>
#include <string>

namespace lockstep {

/// The absolute path of a file in the source tree.
[[nodiscard]] std::string source_path(const std::string& relative);
/// The absolute path of a file in the build tree.
[[nodiscard]] std::string build_path(const std::string& relative);
/// The absolute path of a file in the directory that the CMake option LOCKSTEP_REFERENCE_DATA names.
[[nodiscard]] std::string reference_data(const std::string& relative);
/// The launcher of the MPI library that the tests link.
[[nodiscard]] std::string mpiexec_path();

}  // namespace lockstep

/// Skips the test if `path`, a result of reference_data(), does not exist. CI recognises the reason.
#define LOCKSTEP_NEEDS_DATA(path) \
  if (!std::filesystem::exists(path)) GTEST_SKIP() << "missing reference data: " << (path)
