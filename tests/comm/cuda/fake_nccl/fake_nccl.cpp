#include "tests/comm/cuda/fake_nccl/fake_nccl.h"

using lockstep::comm::fake_nccl;

ncclResult_t ncclCommInitRankConfig(ncclComm_t* comm, int, ncclUniqueId, int, ncclConfig_t* config) {
  if (config->minCTAs > config->maxCTAs) return ncclInvalidArgument;  // also if the latter is unset
  static int stands_for_all = 0;
  *comm = reinterpret_cast<ncclComm_t>(&stands_for_all);
  return ncclSuccess;
}
ncclResult_t ncclCommSplit(ncclComm_t, int, int, ncclComm_t*, ncclConfig_t*) { return ncclSuccess; }
ncclResult_t ncclCommUserRank(const ncclComm_t, int*) { return ncclSuccess; }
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
ncclResult_t ncclGetVersion(int* version) { return *version = 0, ncclSuccess; }
const char* ncclGetErrorString(ncclResult_t) { return ""; }
const char* ncclGetLastError(ncclComm_t) { return fake_nccl->last_error.c_str(); }
