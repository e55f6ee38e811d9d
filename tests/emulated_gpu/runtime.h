// Streams of the emulated GPU: work runs in the thread that enqueues it, at once, unless the stream is being
// captured. So nothing here shows that a stream forgot to wait for another.
#pragma once

#include <cuda_runtime_api.h>

#include <functional>

namespace emulated_gpu {

/// Tests may change it while no work is running. The default is a healthy H100.
struct Hardware {
  int capability = 90;
  int shared_bytes = 227 << 10;     ///< per block
  cudaError_t fault = cudaSuccess;  ///< a sticky error, which queries and synchronisation return
};
inline Hardware hardware;

/// Runs `work`, or keeps it for the graph that the stream is captured into.
void enqueue(cudaStream_t stream, std::function<void()> work);
/// What the calling thread's next cudaGetLastError() says.
void refuse(cudaError_t status);

}  // namespace emulated_gpu
