#include "packaging/wheel/cuda_search.h"

#include <dlfcn.h>
#include <fnmatch.h>

#include <cstddef>
#include <cstdlib>
#include <sstream>
#include <string>
#include <vector>

#include "launch/container.h"
#include "launch/ranks/messages.h"
#include "packaging/wheel/mpi_search.h"
#include "slurm/supervisor/job_supervisor.h"

namespace lockstep::wheel {
namespace {

namespace fs = std::filesystem;

/// 10000 * major + 100 * minor + patch, as NCCL and cuDNN count.
using Version = std::size_t;

Version nccl_version(void* library) {
  int version = 0;
  if (void* const query = dlsym(library, "ncclGetVersion")) reinterpret_cast<int (*)(int*)>(query)(&version);
  return static_cast<Version>(version);
}

Version cudnn_version(void* library) {
  void* const query = dlsym(library, "cudnnGetVersion");
  return query == nullptr ? 0 : reinterpret_cast<Version (*)()>(query)();
}

struct NvidiaLibrary {
  const char* name;
  const char* soname;
  const char* directory;    ///< below site-packages/nvidia
  const char* requirement;  ///< as in the extra `cuda` of bundle.py
  Version oldest = 0;       ///< 0: any library with this soname
  Version (*version)(void* library) = nullptr;
};
/// NCCL 2.27 is the first for CUDA 13. cuDNN must be as new as the headers that cmake/cuda.sh installs.
constexpr NvidiaLibrary kLibraries[] = {
    {"the CUDA 13 runtime", "libcudart.so.13", "cu13/lib", "nvidia-cuda-runtime~=13.0"},
    {"cuBLASLt", "libcublasLt.so.13", "cu13/lib", "nvidia-cublas~=13.0"},
    {"NVRTC", "libnvrtc.so.13", "cu13/lib", "nvidia-cuda-nvrtc~=13.0"},
    {"NCCL", "libnccl.so.2", "nccl/lib", "nvidia-nccl-cu13~=2.27", 22700, nccl_version},
    {"cuDNN", "libcudnn.so.9", "cudnn/lib", "nvidia-cudnn-cu13~=9.19", 91900, cudnn_version}};
constexpr const NvidiaLibrary& kRuntime = kLibraries[0];
constexpr const NvidiaLibrary& kNvrtc = kLibraries[2];
constexpr int kOldestDriver = 13000;  // 1000 * major + 10 * minor of the newest CUDA that it runs

constexpr const char* kForCuda12 =
    "build Lockstep for CUDA 12 with `LOCKSTEP_CUDA=12 ./quickstart.sh` in a checkout. With a V100 or an "
    "older GPU, do neither: such GPUs work only with `lockstep run`";
constexpr const char* kNewerPyTorch = "install PyTorch 2.11 or later for CUDA 13";

void* loaded(const char* soname) { return dlopen(soname, RTLD_LAZY | RTLD_NOLOAD); }

void check_driver() {
  void* const driver = dlopen("libcuda.so.1", RTLD_LAZY);
  void* const query = driver == nullptr ? nullptr : dlsym(driver, "cuDriverGetVersion");
  int version = 0;
  if (query == nullptr || reinterpret_cast<int (*)(int*)>(query)(&version) != 0)
    throw LoadFailure{"this machine has no NVIDIA driver", "check nvidia-smi"};
  if (version >= kOldestDriver) return;
  throw LoadFailure{"the NVIDIA driver supports CUDA " + std::to_string(version / 1000) + "." +
                        std::to_string(version % 1000 / 10) + ", and this wheel needs CUDA 13",
                    std::string("update the driver to 580 or later, or ") + kForCuda12};
}

/// Returns the first site-packages/nvidia that has `file`, in Lockstep's environment or in one on PATH; empty
/// if there is none.
fs::path packages_with(const fs::path& file, const fs::path& prefix) {
  std::vector<fs::path> prefixes{prefix};
  const char* const path = std::getenv("PATH");
  std::istringstream entries(path == nullptr ? "" : path);
  for (std::string entry; std::getline(entries, entry, ':');)
    if (entry.starts_with('/')) prefixes.push_back((fs::path(entry) / "..").lexically_normal());
  std::error_code unreadable;
  for (const fs::path& each : prefixes) {
    for (const fs::path& python : fs::directory_iterator(each / "lib", unreadable)) {
      if (!python.filename().string().starts_with("python3")) continue;
      for (const char* packages : {"site-packages/nvidia", "dist-packages/nvidia"})
        if (fs::exists(python / packages / file, unreadable)) return python / packages;
    }
  }
  return {};
}

/// NVRTC opens its built-ins by name, and NVRTC 13.0 has no RUNPATH to find them in its own directory.
void load_nvrtc_builtins() {
  Dl_info nvrtc{};
  if (dladdr(dlsym(loaded(kNvrtc.soname), "nvrtcVersion"), &nvrtc) == 0) return;
  std::error_code unreadable;
  for (const auto& file : fs::directory_iterator(fs::path(nvrtc.dli_fname).parent_path(), unreadable)) {
    if (file.path().filename().string().starts_with("libnvrtc-builtins.so.13."))
      dlopen(file.path().c_str(), RTLD_LAZY);
  }
}

/// Prefers the copy that the process has, then the one in `packages`, and then that of the dynamic linker.
void load(const NvidiaLibrary& library, const fs::path& packages, const std::string& hint) {
  const fs::path packaged = packages / library.directory / library.soname;
  std::error_code unreadable;
  const bool is_packaged = !packages.empty() && fs::exists(packaged, unreadable);
  void* handle = loaded(library.soname);
  if (handle == nullptr) handle = dlopen(is_packaged ? packaged.c_str() : library.soname, RTLD_LAZY);
  if (handle == nullptr)
    throw LoadFailure{std::string(library.name) + " cannot be loaded (" + dlerror() + ")", hint};
  const Version found = library.oldest == 0 ? 0 : library.version(handle);
  if (found >= library.oldest) return;
  const auto text = [](Version n) { return std::to_string(n / 10000) + "." + std::to_string(n / 100 % 100); };
  throw LoadFailure{std::string(library.name) + " " + text(found) + " is installed, and this wheel needs " +
                        text(library.oldest) + " or later",
                    hint};
}

void load_all(const fs::path& prefix, const Caller& caller) {
  // The packages of NCCL and cuDNN have the same files for both CUDA versions, so never suggest adding them.
  const std::string other_cuda = std::string(kNewerPyTorch) + ", or " + kForCuda12;
  if (caller.in_python && loaded(kRuntime.soname) == nullptr)
    throw LoadFailure{"this process has not imported a PyTorch for CUDA 13", other_cuda};
  const fs::path packages = packages_with(fs::path(kRuntime.directory) / kRuntime.soname, prefix);
  const bool has_cuda_12 =
      packages.empty() && !packages_with("cuda_runtime/lib/libcudart.so.12", prefix).empty();

  std::string hint = "run `pip install";
  for (const NvidiaLibrary& library : kLibraries) hint += std::string(" '") + library.requirement + "'";
  hint += std::string("`, or ") + kNewerPyTorch;
  if (caller.in_python) hint = kNewerPyTorch;  // it pins the versions of its libraries
  for (const NvidiaLibrary& library : kLibraries) load(library, packages, has_cuda_12 ? other_cuda : hint);
  load_nvrtc_builtins();
}

/// Adds the state of the libraries to a failure of the driver, because a login node needs only them.
LoadFailure with_libraries(const LoadFailure& driver, const fs::path& prefix, const Caller& caller) {
  try {
    load_all(prefix, caller);
    return {driver.problem + " (NVIDIA's libraries are installed)", driver.hint};
  } catch (const LoadFailure& library) {
    return {driver.problem + ", and " + library.problem, driver.hint + "; " + library.hint};
  }
}

/// Reads LOCKSTEP_CUDA. It takes the values of cmake/cuda.sh, because users also export it for builds.
bool cuda_is_requested() {
  const char* const given = std::getenv("LOCKSTEP_CUDA");
  const std::string request = given == nullptr ? "" : given;
  const auto matches = [&](const char* pattern) {
    return fnmatch(pattern, request.c_str(), FNM_EXTMATCH | FNM_CASEFOLD) == 0;
  };
  if (matches("@(on|1|yes|true|1[2-9]|1[2-9].[0-9]*)")) return true;
  if (matches("?(auto|off|0|no|false)")) return false;
  throw LoadFailure{"LOCKSTEP_CUDA is '" + request + "'", "set it to on or off"};
}

}  // namespace

bool wants_cuda(const Caller& caller) {
  // By default, a script leaves its GPU to PyTorch.
  if (caller.command == "run" || caller.command == "check-script") return cuda_is_requested();
  return caller.command != launch::kWrapperCommand && caller.command != launch::kContainerCommand &&
         caller.command != slurm::kSupervisorCommand;
}

void load_cuda_libraries(const fs::path& prefix, const Caller& caller) {
  try {
    // These commands plan jobs for other nodes, often on a login node without a driver.
    if (caller.command != "slurm" && caller.command != "scale" && caller.command != "forecast")
      check_driver();
  } catch (const LoadFailure& driver) {
    if (caller.command == "--version") throw with_libraries(driver, prefix, caller);
    throw;
  }
  load_all(prefix, caller);
}

}  // namespace lockstep::wheel
