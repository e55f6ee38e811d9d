// The binary wheel chooses its MPI library when it starts (packaging/wheel/loader.cpp). Other builds are
// linked with one.
#pragma once

#include <optional>
#include <string>

namespace lockstep::comm {

/// Plain data, because the loader is a separate library.
struct LibraryChoice {
  const char* file = "";
  const char* reason = "";   ///< "found through LD_LIBRARY_PATH"
  bool is_fallback = false;  ///< it comes from a pip package, and the user did not ask for it
};

/// What the loader chose; none in other builds.
[[nodiscard]] std::optional<LibraryChoice> library_choice();

/// "Open MPI 4.1.4", and after a choice also its file and reason.
[[nodiscard]] std::string describe_mpi_library();

/// How a job on several nodes avoids the fallback.
inline constexpr const char* kFallbackHint =
    "load the site's MPI module, and start the job with srun, -n or that module's mpirun; to keep this "
    "library, set LOCKSTEP_LIBMPI to its path";

/// Warns if a job on several nodes runs on the fallback.
void warn_of_fallback(int nodes);

}  // namespace lockstep::comm
