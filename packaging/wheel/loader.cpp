// Loads the MPI library that mpi_search.h chooses, and then the liblockstep for its ABI.
#include "packaging/wheel/loader.h"

#include <dlfcn.h>

#include <cstdarg>
#include <cstdlib>
#include <filesystem>
#include <string>

#include "comm/transport/library_choice.h"
#include "packaging/wheel/mpi_search.h"

extern "C" {
/// Read by comm::library_choice().
lockstep::comm::LibraryChoice lockstep_private_library_choice;
}

namespace lockstep::wheel {
namespace {

void* loaded_liblockstep = nullptr;

/// lib/lockstep in the installation.
std::filesystem::path own_directory() {
  Dl_info self{};
  dladdr(&lockstep_private_library_choice, &self);
  return std::filesystem::canonical(self.dli_fname).parent_path();
}

void* open_library(const std::string& file, int scope, const char* hint) {
  void* const library = dlopen(file.c_str(), RTLD_LAZY | scope);
  if (library == nullptr) throw LoadFailure{"cannot load '" + file + "': " + dlerror(), hint};
  return library;
}

/// The directory of the liblockstep for this library. File names do not determine the ABI.
const char* abi_of(void* library, const std::string& file) {
  if (dlsym(library, "MPI_Init_thread") == nullptr)
    throw LoadFailure{"'" + file + "' is not an MPI library", kChoiceHint};
  int major = 0, minor = 0;
  if (void* const query = dlsym(library, "MPI_Abi_get_version"))
    reinterpret_cast<int (*)(int*, int*)>(query)(&major, &minor);
  const bool is_open_mpi = dlsym(library, "ompi_mpi_comm_self") != nullptr;
  if (major > 0 || (is_open_mpi && dlopen("libmpi.so.40", RTLD_LAZY | RTLD_NOLOAD) != library)) {
    throw LoadFailure{"'" + file + "' has neither the ABI of Open MPI 4 and 5 nor that of MPICH",
                      std::string(kChoiceHint) + ", or build Lockstep from source"};
  }
  return is_open_mpi ? "openmpi" : "mpich";
}

std::string load_libraries() {
  const std::filesystem::path directory = own_directory();
  static const MpiLibrary mpi = choose_mpi_library(directory.parent_path().parent_path());
  lockstep_private_library_choice = {mpi.file.c_str(), mpi.reason.c_str(), mpi.is_fallback};
  // In pip's Open MPI, this component prints an error for each shared-memory window.
  if (mpi.is_from_pip) ::setenv("OMPI_MCA_osc", "^ucx", 0);
  // Global, because the soname differs within the MPICH family, and so that mpi4py uses the same library.
  void* const libmpi = open_library(mpi.file, RTLD_GLOBAL, kChoiceHint);
  const std::string file = directory / abi_of(libmpi, mpi.file) / "liblockstep.so.1";
  loaded_liblockstep = open_library(file, RTLD_LOCAL, "reinstall Lockstep");
  return file;
}

}  // namespace
}  // namespace lockstep::wheel

const char* lockstep_private_load(const char** problem, const char** hint) {
  using lockstep::wheel::LoadFailure;
  static LoadFailure failure;
  try {
    static const std::string file = lockstep::wheel::load_libraries();
    return file.c_str();
  } catch (const LoadFailure& error) {
    failure = error;
  } catch (const std::exception& error) {
    failure = {error.what(), lockstep::wheel::kChoiceHint};
  }
  *problem = failure.problem.c_str();
  *hint = failure.hint.c_str();
  return nullptr;
}

/// comm/failure/peer_loss.cpp overrides this handler of Open MPI, so that survivors can save a checkpoint.
/// liblockstep comes after libmpi in the lookup order, but the loader comes before it and forwards the call.
extern "C" void ompi_mpi_errors_are_fatal_comm_handler(void* communicator, int* code, ...) {
  std::va_list arguments;
  va_start(arguments, code);
  const char* message = va_arg(arguments, const char*);
  va_end(arguments);
  if (lockstep::wheel::loaded_liblockstep == nullptr) std::abort();
  void* const handler = dlsym(lockstep::wheel::loaded_liblockstep, __func__);
  reinterpret_cast<void (*)(void*, int*, ...)>(handler)(communicator, code, message, nullptr);
}
