// Kernel registration and launch, as nvcc's generated code calls them (crt/host_runtime.h and
// crt/device_functions.h of the CUDA Toolkit), and the few functions of [Driver API] that
// PyTorch and Lockstep look up.
#include "kernels.h"

#include <cuda.h>
#include <dlfcn.h>

#include <array>
#include <bit>
#include <chrono>
#include <cstring>
#include <filesystem>
#include <mutex>
#include <thread>
#include <unordered_map>

#include "tests/simulated_gpu/runtime/devices.h"
#include "tests/simulated_gpu/runtime/hardware.h"
#include "tests/simulated_gpu/runtime/operation.h"
#include "tests/simulated_gpu/runtime/streams.h"
#include "trainer/device/step_rules.h"

namespace simulated_gpu {
namespace {

struct Configuration {
  dim3 grid, block;
  std::size_t shared_bytes = 0;
  cudaStream_t stream = nullptr;
};
thread_local Configuration configuration;

std::array<char, 64> contexts;  // a handle is the address of its device's element
std::mutex names_mutex;
// The map is never destroyed, because threads may use it during exit.
auto& names = *new std::unordered_map<const void*, const char*>;

cudaError_t launch(const void* kernel, void** arguments, cudaStream_t stream) {
  std::unique_lock lock(names_mutex);
  const char* const name = names[kernel] == nullptr ? "an unregistered kernel" : names[kernel];
  lock.unlock();
  if (std::strncmp(name, "_ZN2at4cuda", 11) == 0 && std::strstr(name, "spin_kernel") != nullptr) {
    const std::chrono::nanoseconds cycles(*static_cast<std::int64_t*>(arguments[0]));  // torch.cuda._sleep()
    enqueue(stream, [cycles] { std::this_thread::sleep_for(cycles); });
  } else if (std::strncmp(name, "_ZN8lockstep", 12) == 0 && std::strstr(name, "11open_kernel") != nullptr) {
    // This kernel is run on the host, because the trainer reads the step number back to learn that the step
    // has run.
    auto* const scalars = *static_cast<lockstep::StepScalars**>(arguments[0]);
    const auto opening = *static_cast<lockstep::trainer::StepOpening*>(arguments[1]);
    enqueue(stream, [=] { lockstep::trainer::open_step(*scalars, opening); });
  } else {
    skip_kernel(stream, name);
  }
  return cudaSuccess;
}

/// Loads the library that computes PyTorch's values and traffic (values.cpp), if this process has loaded
/// PyTorch.
void load_values() {
  const bool is_needed = hardware.values != 0 || hardware.memory_gb_s != 0;
  if (!is_needed || dlopen("libtorch_cuda.so", RTLD_NOLOAD | RTLD_LAZY) == nullptr) return;
  Dl_info own{};
  dladdr(reinterpret_cast<void*>(&load_values), &own);
  const auto path = std::filesystem::path(own.dli_fname).replace_filename("libsimulated_values.so");
  if (dlopen(path.c_str(), RTLD_NOW) == nullptr) unsupported(std::string("this PyTorch: ") + dlerror());
}
[[maybe_unused]] const auto kInstalled = on_device_count = load_values;

CUresult not_supported() { return CUDA_ERROR_NOT_SUPPORTED; }

}  // namespace

void skip_kernel(cudaStream_t stream, const char* name) {
  ++counters.kernels;
  if (operation != nullptr) {
    operation->launched = true;
  } else if (hardware.values != 0) {
    unsupported(std::string("computing ") + name + " outside an operator; set SIMULATED_GPU_VALUES=0");
  }
  enqueue(stream, nullptr);
}

// NOLINTBEGIN(bugprone-reserved-identifier,readability-inconsistent-declaration-parameter-name)
extern "C" {

void** __cudaRegisterFatBinary(void* /*binary*/) {
  static void* handle = nullptr;
  return &handle;
}
void __cudaRegisterFunction(void** /*binary*/, const char* kernel, const char* name) {
  const std::scoped_lock lock(names_mutex);
  names[kernel] = name;
}
LOCKSTEP_SUCCEEDS(__cudaRegisterFatBinaryEnd)
LOCKSTEP_SUCCEEDS(__cudaUnregisterFatBinary)
LOCKSTEP_SUCCEEDS(__cudaRegisterVar)
LOCKSTEP_SUCCEEDS(__cudaInitModule)
LOCKSTEP_SUCCEEDS(cudaFuncSetAttribute)

unsigned __cudaPushCallConfiguration(dim3 grid, dim3 block, std::size_t shared_bytes, cudaStream_t stream) {
  configuration = {grid, block, shared_bytes, stream};
  return 0;
}
cudaError_t __cudaPopCallConfiguration(dim3* grid, dim3* block, std::size_t* shared_bytes,
                                       cudaStream_t* stream) {
  *grid = configuration.grid;
  *block = configuration.block;
  *shared_bytes = configuration.shared_bytes;
  *stream = configuration.stream;
  return cudaSuccess;
}
cudaError_t __cudaGetKernel(const void** handle, const void* kernel) {
  *handle = kernel;
  return cudaSuccess;
}
cudaError_t __cudaLaunchKernel(const void* kernel, dim3 /*grid*/, dim3 /*block*/, void** arguments,
                               std::size_t /*shared_bytes*/, cudaStream_t stream) {
  return launch(kernel, arguments, stream);
}
cudaError_t cudaLaunchKernel(const void* kernel, dim3 /*grid*/, dim3 /*block*/, void** arguments,
                             std::size_t /*shared_bytes*/, cudaStream_t stream) {
  return launch(kernel, arguments, stream);
}
cudaError_t cudaLaunchKernelExC(const cudaLaunchConfig_t* config, const void* kernel, void** arguments) {
  return launch(kernel, arguments, config->stream);
}

cudaError_t cudaFuncGetAttributes(cudaFuncAttributes* attributes, const void* /*kernel*/) {
  *attributes = {};
  attributes->maxThreadsPerBlock = 1024;
  attributes->ptxVersion = attributes->binaryVersion = static_cast<int>(hardware.capability);
  return cudaSuccess;
}
cudaError_t cudaOccupancyMaxActiveBlocksPerMultiprocessorWithFlags(int* blocks, const void* /*kernel*/,
                                                                   int /*threads*/, std::size_t /*shared*/,
                                                                   unsigned /*flags*/) {
  *blocks = 2;
  return cudaSuccess;
}
cudaError_t cudaOccupancyMaxActiveBlocksPerMultiprocessor(int* blocks, const void* kernel, int threads,
                                                          std::size_t shared) {
  return cudaOccupancyMaxActiveBlocksPerMultiprocessorWithFlags(blocks, kernel, threads, shared, 0);
}

cudaError_t cudaGetDriverEntryPointByVersion(const char* name, void** function, unsigned /*version*/,
                                             unsigned long long /*flags*/,
                                             cudaDriverEntryPointQueryResult* result) {
  *function = dlsym(RTLD_DEFAULT, name);
  if (*function == nullptr) *function = reinterpret_cast<void*>(&not_supported);
  if (result != nullptr) *result = cudaDriverEntryPointSuccess;
  return cudaSuccess;
}
CUresult cuDriverGetVersion(int* version) { return static_cast<CUresult>(cudaDriverGetVersion(version)); }
CUresult cuDeviceGetAttribute(int* value, CUdevice_attribute attribute, CUdevice device) {
  return static_cast<CUresult>(cudaDeviceGetAttribute(value, static_cast<cudaDeviceAttr>(attribute), device));
}
CUresult cuDevicePrimaryCtxGetState(CUdevice device, unsigned* flags, int* active) {
  *flags = 0;
  *active = has_context(device) ? 1 : 0;
  return CUDA_SUCCESS;
}
CUresult cuCtxGetCurrent(CUcontext* context) {
  *context = nullptr;
  return has_context(current_device()) ? cuDevicePrimaryCtxRetain(context, current_device()) : CUDA_SUCCESS;
}
CUresult cuThreadExchangeStreamCaptureMode(CUstreamCaptureMode* mode) {
  return static_cast<CUresult>(
      cudaThreadExchangeStreamCaptureMode(reinterpret_cast<cudaStreamCaptureMode*>(mode)));
}
CUresult cuStreamQuery(CUstream stream) { return static_cast<CUresult>(cudaStreamQuery(stream)); }
CUresult cuEventQuery(CUevent event) { return static_cast<CUresult>(cudaEventQuery(event)); }
CUresult cuEventCreate(CUevent* event, unsigned flags) {
  return static_cast<CUresult>(cudaEventCreateWithFlags(event, flags));
}
CUresult cuEventRecord(CUevent event, CUstream stream) {
  return static_cast<CUresult>(cudaEventRecord(event, stream));
}
CUresult cuEventSynchronize(CUevent event) { return static_cast<CUresult>(cudaEventSynchronize(event)); }
CUresult cuEventDestroy(CUevent event) { return static_cast<CUresult>(cudaEventDestroy(event)); }
CUresult cuLaunchHostFunc(CUstream stream, CUhostFn function, void* data) {
  return static_cast<CUresult>(cudaLaunchHostFunc(stream, function, data));
}
/// Unlike the runtime's function, it leaves no error for cudaGetLastError().
CUresult cuMemAlloc(CUdeviceptr* address, std::size_t bytes) {
  const cudaError_t status = cudaMalloc(reinterpret_cast<void**>(address), bytes);
  return static_cast<CUresult>(status == cudaSuccess ? status : cudaGetLastError());
}
CUresult cuMemFree(CUdeviceptr address) {
  return static_cast<CUresult>(cudaFree(std::bit_cast<void*>(address)));
}
CUresult cuMemHostAlloc(void** address, std::size_t bytes, unsigned flags) {
  return static_cast<CUresult>(cudaHostAlloc(address, bytes, flags));
}
CUresult cuMemFreeHost(void* address) { return static_cast<CUresult>(cudaFreeHost(address)); }
CUresult cuMemcpyAsync(CUdeviceptr to, CUdeviceptr from, std::size_t bytes, CUstream stream) {
  return static_cast<CUresult>(cudaMemcpyAsync(std::bit_cast<void*>(to), std::bit_cast<void*>(from), bytes,
                                               cudaMemcpyDefault, stream));
}
CUresult cuCtxSetCurrent(CUcontext context) {
  return static_cast<CUresult>(
      cudaSetDevice(static_cast<int>(reinterpret_cast<char*>(context) - contexts.data())));
}
CUresult cuDevicePrimaryCtxRetain(CUcontext* context, CUdevice device) {
  *context = reinterpret_cast<CUcontext>(&contexts.at(static_cast<std::size_t>(device)));
  return CUDA_SUCCESS;
}

// PyTorch and Lockstep's Python package compile a few kernels at run time.
LOCKSTEP_SUCCEEDS(cuModuleLoadData)
CUresult cuModuleGetFunction(CUfunction* function, CUmodule /*module*/, const char* name) {
  void* const ours = script_kernel(name) != nullptr ? script_kernel(name) : difference_kernel(name);
  *function = static_cast<CUfunction>(ours != nullptr ? ours : &counters);
  return CUDA_SUCCESS;
}
CUresult cuLaunchKernel(CUfunction function, unsigned grid_x, unsigned grid_y, unsigned grid_z,
                        unsigned block_x, unsigned block_y, unsigned block_z, unsigned /*shared_bytes*/,
                        CUstream stream, void** arguments, void** /*extra*/) {
  if (static_cast<void*>(function) == &counters) {
    skip_kernel(stream, "a kernel of the driver API");
  } else if (is_difference_kernel(function)) {
    launch_difference_kernel(function, {grid_x, grid_y, grid_z}, {block_x, block_y, block_z}, stream,
                             arguments[0]);
  } else {
    launch_script_kernel(function, {grid_x, grid_y, grid_z}, {block_x, block_y, block_z}, stream,
                         arguments[0]);
  }
  return CUDA_SUCCESS;
}

}  // extern "C"
// NOLINTEND(bugprone-reserved-identifier,readability-inconsistent-declaration-parameter-name)

}  // namespace simulated_gpu
