// Programs look for /dev/nvidiactl to learn that a driver is loaded without starting CUDA [Installation
// Guide, "Device Node Verification"]. Here it appears as another character device.
#include <dlfcn.h>

#include <string_view>

namespace simulated_gpu {
namespace {

using Stat = int (*)(const char*, void*);

int redirected(const char* function, const char* path, void* status) {
  const bool is_driver = path != nullptr && std::string_view(path) == "/dev/nvidiactl";
  return reinterpret_cast<Stat>(dlsym(RTLD_NEXT, function))(is_driver ? "/dev/null" : path, status);
}

}  // namespace

int simulated_stat(const char* path, void* status) asm("stat");
int simulated_stat(const char* path, void* status) { return redirected("stat", path, status); }
int simulated_stat64(const char* path, void* status) asm("stat64");
int simulated_stat64(const char* path, void* status) { return redirected("stat64", path, status); }

}  // namespace simulated_gpu
