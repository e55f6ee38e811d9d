// The `lockstep` executable of the binary wheel.
#include <dlfcn.h>

#include <algorithm>
#include <cstdio>
#include <span>
#include <string_view>

#include "core/error.h"
#include "launch/container.h"
#include "launch/ranks/messages.h"
#include "packaging/wheel/loader.h"
#include "slurm/supervisor/job_supervisor.h"

namespace lockstep::wheel {
namespace {

/// Scripts leave GPUs to PyTorch. They and the processes that supervise a job do not load NVIDIA's libraries.
CudaUse cuda_use(std::span<char*> arguments) {
  const std::string_view command = arguments.size() > 1 ? arguments[1] : "";
  const bool is_internal = command == launch::kWrapperCommand || command == launch::kContainerCommand ||
                           command == slurm::kSupervisorCommand;
  const bool is_for_script = std::ranges::count(arguments, std::string_view("--for-script")) > 0;
  if (command == "run" || is_for_script || is_internal) return CudaUse::never;
  const bool plans_jobs = command == "slurm" || command == "scale" || command == "forecast";
  return plans_jobs ? CudaUse::to_submit : CudaUse::with_driver;
}

}  // namespace
}  // namespace lockstep::wheel

int main(int argc, char** argv) {
  const char* problem = nullptr;
  const char* hint = nullptr;
  const auto cuda = lockstep::wheel::cuda_use({argv, argv + argc});
  const char* const library = lockstep_private_load(cuda, &problem, &hint);
  if (library == nullptr) {
    std::fprintf(stderr, "\nlockstep: config error: %s\n  hint: %s\n", problem, hint);
    return static_cast<int>(lockstep::Fault::config);
  }
  void* const command = dlsym(dlopen(library, RTLD_NOW), "lockstep_private_main");  // api/command.cpp
  return reinterpret_cast<int (*)(int, char**, const void*)>(command)(argc, argv, nullptr);
}
