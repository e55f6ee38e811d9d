// Creating, querying and ending communicators [NCCL, "Communicator Creation and Management Functions"].
#include "communicator.h"

#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <regex>
#include <set>

#include "kernels.h"
#include "tests/simulated_gpu/runtime/devices.h"
#include "tests/simulated_gpu/runtime/hardware.h"

namespace simulated_gpu {
namespace {

template <class T>
std::vector<T> gathered(Fabric& fabric, T mine) {
  const std::vector<std::byte> bytes = fabric.gather(std::as_writable_bytes(std::span(&mine, 1)));
  std::vector<T> all(bytes.size() / sizeof mine);
  std::memcpy(all.data(), bytes.data(), bytes.size());
  return all;
}

std::string variable(const char* name) { return std::getenv(name) == nullptr ? "" : std::getenv(name); }

/// Writes the line of NCCL's src/init.cc that names the network to the debug log [NCCL, "Environment
/// Variables": NCCL_DEBUG and NCCL_DEBUG_FILE].
void log_network() {
  if (!std::regex_match(variable("NCCL_DEBUG"), std::regex("INFO|TRACE", std::regex::icase))) return;
  char host[64] = {};
  gethostname(host, sizeof host - 1);
  static std::FILE* const kFile = [&] {
    std::string path = std::regex_replace(variable("NCCL_DEBUG_FILE"), std::regex("%h"), host);
    path = std::regex_replace(path, std::regex("%p"), std::to_string(getpid()));
    std::FILE* const opened = std::fopen(path.c_str(), "we");
    return opened == nullptr ? stdout : opened;
  }();
  std::fprintf(kFile, "%s:%d:%d [%d] NCCL INFO Using network %s\n", host, getpid(), gettid(),
               current_device(), hardware.infiniband != 0 ? "IB" : "Socket");
  std::fflush(kFile);
}

/// Ranks with different values of NCCL_HOSTID are on different hosts for NCCL, so they may share a device.
std::string host_identity() {
  if (const char* const identity = std::getenv("NCCL_HOSTID")) return identity;
  char host[256] = {};
  gethostname(host, sizeof host - 1);
  return host;
}

/// Creates a communicator. Two of its ranks must not use the same device [NCCL, "Creating a Communicator"].
ncclResult_t create(ncclComm_t* comm, const std::string& name, int rank, int size) {
  *comm = nullptr;
  if (use_context() != cudaSuccess) return ncclUnhandledCudaError;
  if (hardware.nccl_init != 0) return static_cast<ncclResult_t>(hardware.nccl_init);
  const auto fabric = std::make_shared<Fabric>(name, rank, size);
  const auto place = static_cast<int>(std::hash<std::string>()(host_identity()) % 1'000'000);
  const std::vector<int> devices = gathered(*fabric, 1000 * place + physical(current_device()));
  if (std::set(devices.begin(), devices.end()).size() < devices.size()) return ncclInvalidUsage;
  log_network();
  *comm = new ncclComm{name, fabric, current_device()};
  cudaEventCreateWithFlags(&(*comm)->last_operation, cudaEventDisableTiming);
  return ncclSuccess;
}

}  // namespace

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
extern "C" {

ncclResult_t ncclGetUniqueId(ncclUniqueId* id) {
  *id = {};
  const long long now = std::chrono::steady_clock::now().time_since_epoch().count();
  std::snprintf(id->internal, sizeof id->internal, "%d-%lld", getpid(), now);
  return ncclSuccess;
}
ncclResult_t ncclCommInitRank(ncclComm_t* comm, int size, ncclUniqueId id, int rank) {
  return create(comm, id.internal, rank, size);
}
/// This call blocks even if the configuration asks for a non-blocking communicator.
ncclResult_t ncclCommInitRankConfig(ncclComm_t* comm, int size, ncclUniqueId id, int rank,
                                    ncclConfig_t* /*config*/) {
  return ncclCommInitRank(comm, size, id, rank);
}

ncclResult_t ncclCommSplit(ncclComm_t comm, int color, int key, ncclComm_t* made, ncclConfig_t* /*config*/) {
  const Fabric& parent = *comm->fabric;
  const std::string name = comm->name + "/" + std::to_string(++comm->splits);
  Fabric everyone(name, parent.rank, parent.size);
  const std::vector<int> colors = gathered(everyone, color), keys = gathered(everyone, key);
  *made = nullptr;
  if (color == NCCL_SPLIT_NOCOLOR) return ncclSuccess;
  int rank = 0;
  for (int other = 0; other < parent.size; ++other) {
    const auto at = static_cast<std::size_t>(other);
    if (colors[at] == color && std::pair(keys[at], other) < std::pair(key, parent.rank)) ++rank;
  }
  const auto size = static_cast<int>(std::ranges::count(colors, color));
  return create(made, name + ":" + std::to_string(color), rank, size);
}

ncclResult_t ncclCommCount(ncclComm_t comm, int* size) {
  *size = comm->fabric->size;
  return ncclSuccess;
}
ncclResult_t ncclCommUserRank(ncclComm_t comm, int* rank) {
  *rank = comm->fabric->rank;
  return ncclSuccess;
}
ncclResult_t ncclCommCuDevice(ncclComm_t comm, int* device) {
  *device = comm->device;
  return ncclSuccess;
}
ncclResult_t ncclCommGetAsyncError(ncclComm_t comm, ncclResult_t* error) {
  const auto injected = static_cast<ncclResult_t>(hardware.nccl_async);
  *error = injected == ncclSuccess && comm->fabric->has_lost_peer() ? ncclRemoteError : injected;
  return ncclSuccess;
}

/// Finalizing and destroying both wait for the operations in flight. The communicator is not freed, because
/// other threads may still query it.
ncclResult_t ncclCommFinalize(ncclComm_t comm) {
  cudaEventSynchronize(comm->last_operation);
  return ncclSuccess;
}
ncclResult_t ncclCommDestroy(ncclComm_t comm) {
  return comm == nullptr ? ncclSuccess : ncclCommFinalize(comm);
}
ncclResult_t ncclCommAbort(ncclComm_t comm) {
  if (comm != nullptr) comm->fabric->abort();
  return ncclSuccess;
}

ncclResult_t ncclMemAlloc(void** address, std::size_t bytes) {
  return cudaMalloc(address, bytes) == cudaSuccess ? ncclSuccess : ncclUnhandledCudaError;
}
ncclResult_t ncclMemFree(void* address) {
  return cudaFree(address) == cudaSuccess ? ncclSuccess : ncclUnhandledCudaError;
}
// Registering a buffer only makes operations faster, so these functions do nothing.
LOCKSTEP_SUCCEEDS(ncclCommRegister)
LOCKSTEP_SUCCEEDS(ncclCommDeregister)
LOCKSTEP_SUCCEEDS(ncclCommWindowRegister)
LOCKSTEP_SUCCEEDS(ncclCommWindowDeregister)

}  // extern "C"
// NOLINTEND(readability-inconsistent-declaration-parameter-name)

}  // namespace simulated_gpu
