// Chooses the MPI library of the binary wheel, in the order of docs/guides/install.md#mpi-libraries. It looks
// only at files and the environment, because an MPI library cannot be unloaded safely.
#pragma once

#include <exception>
#include <filesystem>
#include <string>
#include <utility>

namespace lockstep::wheel {

struct MpiLibrary {
  std::string file;
  std::string reason;  ///< "found through LD_LIBRARY_PATH"
  bool is_from_pip = false;
  bool is_fallback = false;  ///< it comes from pip, and the user did not ask for it
};

struct LoadFailure : std::exception {
  LoadFailure() = default;
  LoadFailure(std::string its_problem, std::string its_hint)
      : problem(std::move(its_problem)), hint(std::move(its_hint)) {}

  std::string problem;
  std::string hint;
};

inline constexpr const char* kChoiceHint =
    "set LOCKSTEP_LIBMPI to the path of a libmpi.so.40 (Open MPI) or libmpi.so.12 (MPICH family)";

/// `prefix` is the Python environment that Lockstep is installed in. Throws LoadFailure.
[[nodiscard]] MpiLibrary choose_mpi_library(const std::filesystem::path& prefix);

}  // namespace lockstep::wheel
