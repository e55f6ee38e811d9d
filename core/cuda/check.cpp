// Checked calls, the calling thread's device, and what a failure means to the user.
#include <algorithm>
#include <array>
#include <string>

#include "core/cuda/cuda.h"
#include "core/error.h"

namespace lockstep::cuda {

namespace {

/// The driver reports a GPU that fell off the bus as an unknown error. Launch failures and illegal addresses
/// are not listed: a wrong kernel would cause them on every node.
constexpr std::array kHardwareFaults = {cudaErrorECCUncorrectable,
                                        cudaErrorNvlinkUncorrectable,
                                        cudaErrorDevicesUnavailable,
                                        cudaErrorDeviceNotLicensed,
                                        cudaErrorSystemNotReady,
                                        cudaErrorSystemDriverMismatch,
                                        cudaErrorUnknown};

/// cudaErrorContained, which older toolkits do not name. The GPU that reports it may be healthy: it accessed
/// the memory of a peer that failed.
constexpr auto kPeerFailure = static_cast<cudaError_t>(226);

/// Every later call fails after these. A wrong kernel causes them again, but a passing hardware fault does
/// not.
constexpr std::array kContextLosses = {cudaErrorIllegalAddress,      cudaErrorLaunchFailure,
                                       cudaErrorLaunchTimeout,       cudaErrorHardwareStackError,
                                       cudaErrorIllegalInstruction,  cudaErrorMisalignedAddress,
                                       cudaErrorInvalidAddressSpace, cudaErrorInvalidPc};
/// launch/relaunch/job_files.cpp looks for this, so that a Slurm job relaunches once.
constexpr const char* kContextLost = " (the CUDA context is lost)";

std::string cure_of(cudaError_t status) {
  switch (status) {
    case cudaErrorNoDevice:
      return "no GPU is visible: check nvidia-smi and CUDA_VISIBLE_DEVICES, or set device: cpu";
    case cudaErrorInsufficientDriver:
      return "the NVIDIA driver is older than this build's CUDA: update the driver, or set device: cpu";
    case cudaErrorMemoryAllocation:
      return "use a smaller batch.microbatch, fewer ranks per GPU, or a smaller model";
    case cudaErrorInvalidDevice:
      return "check that CUDA_VISIBLE_DEVICES lists at least as many GPUs as there are ranks on this node";
    case cudaErrorNoKernelImageForDevice:
      return "this build has no kernels for this GPU: from compute capability 7.5 on, add its architecture "
             "to -DCMAKE_CUDA_ARCHITECTURES and rebuild; for an older GPU, set device: cpu";
    default:
      return "";
  }
}

}  // namespace

bool is_hardware_fault(cudaError_t status) { return std::ranges::count(kHardwareFaults, status) > 0; }

Error error_of(cudaError_t status, const char* call) {
  const std::string what = std::string(call) + ": " + cudaGetErrorString(status);
  if (status == kPeerFailure)
    return {Fault::communication, what,
            "another GPU has probably failed: check nvidia-smi, then resume the run"};
  if (std::ranges::count(kContextLosses, status) > 0)
    return {Fault::device, what + kContextLost,
            "resume the run; if the error recurs, it is a bug in a kernel"};
  if (!is_hardware_fault(status)) return {Fault::device, what, cure_of(status)};
  return {Fault::unfit, what,
          "the GPU is faulty or unavailable: check nvidia-smi and the Xid messages in dmesg, or exclude this "
          "node"};
}

Error library_error(const Error& error) {
  const cudaError_t sticky = cudaStreamQuery(cudaStreamPerThread);
  static_cast<void>(cudaGetLastError());
  const std::string what = error.what();
  const auto is_cause = [&](cudaError_t fault) {
    return fault == sticky ||
           what.find(std::string("'") + cudaGetErrorString(fault) + "'") != std::string::npos;
  };
  for (const cudaError_t fault : kHardwareFaults)
    if (is_cause(fault)) return error_of(fault, error.what());
  if (is_cause(kPeerFailure)) return error_of(kPeerFailure, error.what());
  for (const cudaError_t fault : kContextLosses)
    if (is_cause(fault)) return {error.fault(), what + kContextLost, error.hint()};
  return error;
}

void check(cudaError_t status, const char* call) {
  if (status == cudaSuccess) return;
  static_cast<void>(cudaGetLastError());  // a failed call must not be reported again by the next one
  throw error_of(status, call);
}

void check_launch(const char* kernel) { check(cudaGetLastError(), kernel); }

void copy_on_device(void* to, const void* from, std::size_t bytes, cudaStream_t on) {
  if (bytes > 0) check(cudaMemcpyAsync(to, from, bytes, cudaMemcpyDeviceToDevice, on), "cudaMemcpyAsync");
}

void use(Device device) {
  thread_local int current = -1;
  if (device.index == current) return;
  check(cudaSetDevice(device.index), "cudaSetDevice");
  current = device.index;
}

int multiprocessors(Device device) {
  constexpr std::size_t kMost = 64;  // GPUs of a node
  static std::array<int, kMost> counts{};
  int& count = counts.at(static_cast<std::size_t>(device.index));
  if (count == 0)
    check(cudaDeviceGetAttribute(&count, cudaDevAttrMultiProcessorCount, device.index),
          "cudaDeviceGetAttribute");
  return count;
}

int compute_capability(Device device) {
  int major = 0, minor = 0;
  check(cudaDeviceGetAttribute(&major, cudaDevAttrComputeCapabilityMajor, device.index),
        "cudaDeviceGetAttribute");
  check(cudaDeviceGetAttribute(&minor, cudaDevAttrComputeCapabilityMinor, device.index),
        "cudaDeviceGetAttribute");
  return major * 10 + minor;
}

}  // namespace lockstep::cuda
