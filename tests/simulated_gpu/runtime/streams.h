// A stream is a queue, or, while it is being captured, a lane of a graph.
#pragma once

#include <cuda_runtime_api.h>

#include <memory>
#include <optional>
#include <vector>

#include "queue.h"

namespace simulated_gpu {

/// A step of a graph: work, a wait for an earlier node, or neither, for a recorded event.
struct Node {
  std::size_t lane = 0;  ///< 0 is the stream that began the capture
  Work work;
  std::optional<std::size_t> after;
};

struct Capture {
  unsigned long long id = 0;
  cudaStreamCaptureMode mode = cudaStreamCaptureModeGlobal;
  cudaGraph_t graph = nullptr;
  std::vector<Node> nodes;
  std::size_t lanes = 1;
  bool open = true, invalidated = false;
};

}  // namespace simulated_gpu

struct CUstream_st {
  int device = 0;
  bool blocking = false;  ///< it synchronises with the legacy default stream
  std::shared_ptr<simulated_gpu::Queue> queue = std::make_shared<simulated_gpu::Queue>();
  std::shared_ptr<simulated_gpu::Capture> capture;
  std::size_t lane = 0;

  [[nodiscard]] bool captured() const { return capture != nullptr && capture->open; }
};

namespace simulated_gpu {

/// Returns the stream of a handle, including the handles that stand for the default stream of the current
/// device.
[[nodiscard]] CUstream_st& resolve(cudaStream_t stream);
/// Adds work to the stream, or to the graph that it is being captured into.
void enqueue(cudaStream_t stream, Work work);
/// Counts the bytes that a kernel reads and writes, and occupies the stream for as long as that takes.
void charge_traffic(cudaStream_t stream, std::int64_t bytes);

/// Returns an error if a capture forbids the current call, and then invalidates that capture.
[[nodiscard]] cudaError_t unless_capturing();
/// Waits for all streams of the current device, whatever its faults.
[[nodiscard]] cudaError_t wait_for_device();

}  // namespace simulated_gpu
