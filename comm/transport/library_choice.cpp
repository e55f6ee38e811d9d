#include "comm/transport/library_choice.h"

#include <dlfcn.h>
#include <spdlog/fmt/fmt.h>

#include "comm/worlds.h"
#include "core/system/log.h"

namespace lockstep::comm {

std::optional<LibraryChoice> library_choice() {
  const void* const choice = dlsym(RTLD_DEFAULT, "lockstep_private_library_choice");
  if (choice == nullptr) return std::nullopt;
  return *static_cast<const LibraryChoice*>(choice);
}

std::string describe_mpi_library() {
  const std::optional<LibraryChoice> choice = library_choice();
  return choice ? fmt::format("{} ({}, {})", mpi_library(), choice->file, choice->reason) : mpi_library();
}

void warn_of_fallback(int nodes) {
  const std::optional<LibraryChoice> choice = library_choice();
  if (nodes == 1 || !choice || !choice->is_fallback) return;
  log::warn(
      "this job on {} nodes uses the MPI library of a pip package ({}), which may not support the "
      "cluster's interconnect: {}",
      nodes, choice->file, kFallbackHint);
}

}  // namespace lockstep::comm
