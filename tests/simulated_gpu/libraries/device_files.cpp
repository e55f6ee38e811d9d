// Programs look for /dev/nvidiactl to learn that a driver is loaded without starting CUDA [Installation
// Guide, "Device Node Verification"]. Here it appears as another character device.
#include <linux/fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <string_view>

namespace simulated_gpu {

int simulated_stat(const char* path, void* status) asm("stat");
int simulated_stat(const char* path, void* status) {
  const bool is_driver = path != nullptr && std::string_view(path) == "/dev/nvidiactl";
  return static_cast<int>(::syscall(SYS_newfstatat, AT_FDCWD, is_driver ? "/dev/null" : path, status, 0));
}

int simulated_stat64(const char* path, void* status) asm("stat64");
int simulated_stat64(const char* path, void* status) { return simulated_stat(path, status); }

// Programs that were built with glibc 2.32 or older, such as the wheel, call this function instead.
int simulated_xstat(int version, const char* path, void* status) asm("__xstat");
int simulated_xstat(int /*version*/, const char* path, void* status) { return simulated_stat(path, status); }

}  // namespace simulated_gpu
