#include "tests/comm/cuda/fake_nccl/fake_nccl.h"

using lockstep::comm::fake_nccl;

namespace {

/// A handle points to the counter of its colour.
ncclResult_t create(ncclComm_t* comm, int colour) {
  ++fake_nccl->created;
  *comm = reinterpret_cast<ncclComm_t>(&fake_nccl->collectives.at(static_cast<std::size_t>(colour)));
  return ncclSuccess;
}
ncclResult_t count_collective(ncclComm_t comm) {
  return ++*reinterpret_cast<std::atomic<int>*>(comm), ncclSuccess;
}

}  // namespace

// NOLINTBEGIN(bugprone-reserved-identifier,readability-identifier-naming): the names of the linker's --wrap
extern "C" cudaError_t __real_cudaSetDevice(int device);
extern "C" cudaError_t __wrap_cudaSetDevice(int device) {
  lockstep::comm::selected_gpu = device;
  return __real_cudaSetDevice(device);
}
// NOLINTEND(bugprone-reserved-identifier,readability-identifier-naming)

ncclResult_t ncclGetUniqueId(ncclUniqueId*) { return ncclSuccess; }
ncclResult_t ncclCommInitRankConfig(ncclComm_t* comm, int, ncclUniqueId, int, ncclConfig_t* config) {
  if (config->minCTAs > config->maxCTAs) return ncclInvalidArgument;  // also if the latter is unset
  return create(comm, 0);
}
ncclResult_t ncclCommSplit(ncclComm_t, int color, int, ncclComm_t* comm, ncclConfig_t*) {
  return create(comm, color);
}
ncclResult_t ncclCommUserRank(const ncclComm_t, int*) { return ncclSuccess; }
ncclResult_t ncclGroupStart() { return ncclSuccess; }
ncclResult_t ncclGroupEnd() { return ncclSuccess; }
ncclResult_t ncclSend(const void*, size_t, ncclDataType_t, int, ncclComm_t, cudaStream_t) {
  return ++fake_nccl->sent, ncclSuccess;
}
ncclResult_t ncclRecv(void*, size_t, ncclDataType_t, int, ncclComm_t, cudaStream_t) { return ncclSuccess; }
ncclResult_t ncclAllReduce(const void*, void*, size_t, ncclDataType_t, ncclRedOp_t, ncclComm_t comm,
                           cudaStream_t) {
  return count_collective(comm);
}
ncclResult_t ncclReduceScatter(const void*, void*, size_t, ncclDataType_t, ncclRedOp_t, ncclComm_t comm,
                               cudaStream_t) {
  return count_collective(comm);
}
ncclResult_t ncclAllGather(const void*, void*, size_t, ncclDataType_t, ncclComm_t comm, cudaStream_t) {
  return count_collective(comm);
}
ncclResult_t ncclMemAlloc(void** ptr, size_t size) {
  return cudaMalloc(ptr, size) == cudaSuccess ? ncclSuccess : ncclUnhandledCudaError;
}
ncclResult_t ncclMemFree(void* ptr) {
  return cudaFree(ptr) == cudaSuccess ? ncclSuccess : ncclUnhandledCudaError;
}
ncclResult_t ncclCommWindowRegister(ncclComm_t, void* buff, size_t, ncclWindow_t* window, int) {
  *window = static_cast<ncclWindow_t>(buff);
  return ++fake_nccl->registered, ncclSuccess;
}
ncclResult_t ncclCommDestroy(ncclComm_t) { return ++fake_nccl->destroyed, ncclSuccess; }
ncclResult_t ncclCommAbort(ncclComm_t) {
  ++fake_nccl->aborted;
  if (fake_nccl->in_abort) fake_nccl->in_abort();
  return ncclSuccess;
}
ncclResult_t ncclCommWindowDeregister(ncclComm_t, ncclWindow_t) {
  return ++fake_nccl->deregistered, ncclSuccess;
}
ncclResult_t ncclCommGetAsyncError(ncclComm_t, ncclResult_t* error) {
  return *error = fake_nccl->asynchronous_error, ncclSuccess;
}
ncclResult_t ncclGetVersion(int* version) { return *version = fake_nccl->version, ncclSuccess; }
const char* ncclGetErrorString(ncclResult_t) { return ""; }
const char* ncclGetLastError(ncclComm_t) { return fake_nccl->last_error.c_str(); }
