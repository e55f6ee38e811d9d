// The functions of [cuBLAS] and [cuDNN] that need a GPU. Those that only fill descriptors remain the real
// ones. Every computation is one skipped kernel on the stream of its handle.
#include <cublasLt.h>

#include <algorithm>
#include <cstdint>
#include <cstring>

#include "kernels.h"

namespace simulated_gpu {
namespace {

struct Handle {
  cudaStream_t stream = nullptr;
};

// These are values of cudnnBackendAttributeType_t.
constexpr int kInt64 = 3, kDescriptor = 15;

}  // namespace

#define LOCKSTEP_COMPUTES(name)                   \
  int name##_computes(Handle* handle) asm(#name); \
  int name##_computes(Handle* handle) {           \
    skip_kernel(handle->stream, #name);           \
    return 0;                                     \
  }
#define LOCKSTEP_HANDLE(create, set_stream, destroy)                           \
  int create##_creates(Handle** handle) asm(#create);                          \
  int create##_creates(Handle** handle) {                                      \
    *handle = new Handle;                                                      \
    return 0;                                                                  \
  }                                                                            \
  int set_stream##_sets(Handle* handle, cudaStream_t stream) asm(#set_stream); \
  int set_stream##_sets(Handle* handle, cudaStream_t stream) {                 \
    handle->stream = stream;                                                   \
    return 0;                                                                  \
  }                                                                            \
  LOCKSTEP_SUCCEEDS(destroy)

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
extern "C" {

LOCKSTEP_HANDLE(cublasCreate_v2, cublasSetStream_v2, cublasDestroy_v2)
LOCKSTEP_SUCCEEDS(cublasSetWorkspace_v2)
LOCKSTEP_SUCCEEDS(cublasSetMathMode)
LOCKSTEP_SUCCEEDS(cublasGetMathMode)
LOCKSTEP_SUCCEEDS(cublasSetPointerMode_v2)
LOCKSTEP_SUCCEEDS(cublasGetPointerMode_v2)
LOCKSTEP_SUCCEEDS(cublasSetSmCountTarget)
LOCKSTEP_COMPUTES(cublasSgemm_v2)
LOCKSTEP_COMPUTES(cublasDgemm_v2)
LOCKSTEP_COMPUTES(cublasSgemmEx)
LOCKSTEP_COMPUTES(cublasGemmEx)
LOCKSTEP_COMPUTES(cublasSgemmStridedBatched)
LOCKSTEP_COMPUTES(cublasDgemmStridedBatched)
LOCKSTEP_COMPUTES(cublasGemmStridedBatchedEx)
LOCKSTEP_COMPUTES(cublasSgemv_v2)
LOCKSTEP_COMPUTES(cublasDgemv_v2)
LOCKSTEP_COMPUTES(cublasSdot_v2)
LOCKSTEP_COMPUTES(cublasDdot_v2)
LOCKSTEP_COMPUTES(cublasDotEx)
LOCKSTEP_COMPUTES(cublasDtrsm_v2)
LOCKSTEP_COMPUTES(cublasDtrsmBatched)

// The only simulated function of cuSOLVER is the Cholesky factorisation, which needs no workspace here.
LOCKSTEP_HANDLE(cusolverDnCreate, cusolverDnSetStream, cusolverDnDestroy)
LOCKSTEP_COMPUTES(cusolverDnDpotrfBatched)
LOCKSTEP_COMPUTES(cusolverDnXpotrf)
int cusolverDnXpotrf_bufferSize(Handle* /*handle*/, void* /*options*/, int /*triangle*/,
                                std::int64_t /*rows*/, int /*type*/, const void* /*matrix*/,
                                std::int64_t /*stride*/, int /*compute_type*/, std::size_t* device_bytes,
                                std::size_t* host_bytes) {
  *device_bytes = *host_bytes = 0;
  return 0;
}

cublasStatus_t cublasLtCreate(cublasLtHandle_t* handle) {
  static Handle any;
  *handle = reinterpret_cast<cublasLtHandle_t>(&any);
  return CUBLAS_STATUS_SUCCESS;
}
cublasStatus_t cublasLtDestroy(cublasLtHandle_t /*handle*/) { return CUBLAS_STATUS_SUCCESS; }
cublasStatus_t cublasLtMatmulAlgoGetHeuristic(cublasLtHandle_t /*handle*/, cublasLtMatmulDesc_t /*product*/,
                                              cublasLtMatrixLayout_t /*a*/, cublasLtMatrixLayout_t /*b*/,
                                              cublasLtMatrixLayout_t /*c*/, cublasLtMatrixLayout_t /*d*/,
                                              cublasLtMatmulPreference_t /*preference*/, int /*wanted*/,
                                              cublasLtMatmulHeuristicResult_t results[], int* found) {
  results[0] = {};
  *found = 1;
  return CUBLAS_STATUS_SUCCESS;
}
cublasStatus_t cublasLtMatmul(cublasLtHandle_t /*handle*/, cublasLtMatmulDesc_t /*product*/,
                              const void* /*alpha*/, const void* /*a*/, cublasLtMatrixLayout_t /*a_layout*/,
                              const void* /*b*/, cublasLtMatrixLayout_t /*b_layout*/, const void* /*beta*/,
                              const void* /*c*/, cublasLtMatrixLayout_t /*c_layout*/, void* /*d*/,
                              cublasLtMatrixLayout_t /*d_layout*/, const cublasLtMatmulAlgo_t* /*algorithm*/,
                              void* /*workspace*/, std::size_t /*workspace_bytes*/, cudaStream_t stream) {
  skip_kernel(stream, "cublasLtMatmul");
  return CUBLAS_STATUS_SUCCESS;
}

LOCKSTEP_HANDLE(cudnnCreate, cudnnSetStream, cudnnDestroy)
LOCKSTEP_COMPUTES(cudnnBackendExecute)
LOCKSTEP_COMPUTES(cudnnBatchNormalizationForwardTrainingEx)
LOCKSTEP_COMPUTES(cudnnBatchNormalizationForwardInference)
LOCKSTEP_COMPUTES(cudnnBatchNormalizationBackwardEx)
LOCKSTEP_SUCCEEDS(cudnnBackendSetAttribute)
LOCKSTEP_SUCCEEDS(cudnnBackendFinalize)
LOCKSTEP_SUCCEEDS(cudnnBackendDestroyDescriptor)

int cudnnGetStream(Handle* handle, cudaStream_t* stream) {
  *stream = handle->stream;
  return 0;
}
int cudnnBackendCreateDescriptor(int /*type*/, void** descriptor) {
  static Handle any;
  *descriptor = &any;
  return 0;
}
/// The heuristics offer one engine. It has no knobs, no notes and no workspace.
int cudnnBackendGetAttribute(void* /*descriptor*/, int name, int type, std::int64_t room, std::int64_t* count,
                             void* elements) {
  constexpr int kKnobInfo = 1302;  // CUDNN_ATTR_ENGINE_KNOB_INFO
  const bool has_one = type == kInt64 || (type == kDescriptor && name != kKnobInfo);
  if (count != nullptr) *count = has_one ? 1 : 0;
  if (type == kInt64 && room > 0 && elements != nullptr) *static_cast<std::int64_t*>(elements) = 0;
  return 0;
}

// These functions report a workspace size of 0, in their last argument.
using Any = void*;
int cudnnGetBatchNormalizationTrainingExReserveSpaceSize(Any, int, int, Any, Any, std::size_t* bytes) {
  *bytes = 0;
  return 0;
}
int cudnnGetBatchNormalizationForwardTrainingExWorkspaceSize(Any, int, int, Any, Any, Any, Any, Any,
                                                             std::size_t* bytes) {
  *bytes = 0;
  return 0;
}
int cudnnGetBatchNormalizationBackwardExWorkspaceSize(Any, int, int, Any, Any, Any, Any, Any, Any, Any,
                                                      std::size_t* bytes) {
  *bytes = 0;
  return 0;
}

}  // extern "C"
// NOLINTEND(readability-inconsistent-declaration-parameter-name)

}  // namespace simulated_gpu
