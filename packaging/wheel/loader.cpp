// Loads the MPI library that mpi_search.h chooses, and then the liblockstep for its ABI. The CUDA wheel
// has a second liblockstep for each ABI, which is loaded if cuda_search.h finds everything that it needs.
#include "packaging/wheel/loader.h"

#include <dlfcn.h>

#include <cstdarg>
#include <cstdlib>
#include <filesystem>
#include <string>

#include "comm/transport/library_choice.h"
#include "core/device/cuda_obstacle.h"
#include "packaging/wheel/cuda_search.h"
#include "packaging/wheel/mpi_search.h"

extern "C" {
/// Read by comm::library_choice().
lockstep::comm::LibraryChoice lockstep_private_library_choice;
/// Read by cuda_obstacle().
lockstep::CudaObstacle lockstep_private_cuda_obstacle;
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

/// Returns whether `file`, a liblockstep with CUDA, could be loaded. If not, the core can report why.
bool load_with_cuda(const std::string& file, const std::filesystem::path& prefix, const Caller& caller) {
  if (!std::filesystem::exists(file) || !wants_cuda(caller)) return false;
  try {
    load_cuda_libraries(prefix, caller);
    loaded_liblockstep = open_library(file, RTLD_LOCAL, "reinstall Lockstep and NVIDIA's packages");
    return true;
  } catch (const LoadFailure& error) {
    static const LoadFailure& kept = *new LoadFailure(error);  // threads may read it during exit
    lockstep_private_cuda_obstacle = {kept.problem.c_str(), kept.hint.c_str()};
    return false;
  }
}

std::string load_libraries(const Caller& caller) {
  const std::filesystem::path directory = own_directory(), prefix = directory.parent_path().parent_path();
  static const MpiLibrary mpi = choose_mpi_library(prefix);
  lockstep_private_library_choice = {mpi.file.c_str(), mpi.reason.c_str(), mpi.is_fallback};
  // In pip's Open MPI, this component prints an error for each shared-memory window.
  if (mpi.is_from_pip) ::setenv("OMPI_MCA_osc", "^ucx", 0);
  // Global, because the soname differs within the MPICH family, and so that mpi4py uses the same library.
  void* const libmpi = open_library(mpi.file, RTLD_GLOBAL, kChoiceHint);
  const std::filesystem::path of_abi = directory / abi_of(libmpi, mpi.file);
  if (std::string file = of_abi / "liblockstep_cuda.so.1"; load_with_cuda(file, prefix, caller)) return file;
  const std::string file = of_abi / "liblockstep.so.1";
  loaded_liblockstep = open_library(file, RTLD_LOCAL, "reinstall Lockstep");
  return file;
}

}  // namespace
}  // namespace lockstep::wheel

const char* lockstep_private_load(const char* command, bool in_python, const char** problem,
                                  const char** hint) {
  using lockstep::wheel::LoadFailure;
  static LoadFailure failure;
  try {
    static const std::string file = lockstep::wheel::load_libraries({command, in_python});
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
