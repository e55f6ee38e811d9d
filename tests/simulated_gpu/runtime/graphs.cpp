// Stream capture and graph launch [Programming Guide, "Creating a Graph Using Stream Capture"].
// A launch runs each lane on a queue of its own, so a wait that the graph lacks is missing there too.
#include <algorithm>
#include <atomic>
#include <mutex>
#include <utility>

#include "devices.h"
#include "streams.h"

struct CUgraph_st {
  std::vector<simulated_gpu::Node> nodes;
  std::size_t lanes = 1;
};
struct CUgraphExec_st {
  CUgraph_st graph;
  std::vector<std::shared_ptr<simulated_gpu::Queue>> queues;  ///< one per lane; that of lane 0 is unused
};

namespace simulated_gpu {
namespace {

thread_local cudaStreamCaptureMode mode_of_thread = cudaStreamCaptureModeGlobal;
thread_local Capture* capture_of_thread = nullptr;  // null for a capture in relaxed mode
std::mutex global_mutex;
Capture* global_capture = nullptr;

/// Returns whether the end of lane 0 depends on all captured work.
bool is_joined(const Capture& capture) {
  std::vector<std::size_t> joined_below(capture.lanes, 0);
  joined_below[0] = capture.nodes.size();
  for (std::size_t i = capture.nodes.size(); i-- > 0;) {
    const Node& node = capture.nodes[i];
    if (i >= joined_below[node.lane] && node.work) return false;
    if (i >= joined_below[node.lane] || !node.after) continue;
    std::size_t& source = joined_below[capture.nodes[*node.after].lane];
    source = std::max(source, *node.after + 1);
  }
  return true;
}

}  // namespace

/// The three modes are described at cudaThreadExchangeStreamCaptureMode() in [Runtime API].
cudaError_t unless_capturing() {
  if (mode_of_thread == cudaStreamCaptureModeRelaxed) return cudaSuccess;
  const std::scoped_lock lock(global_mutex);
  Capture* forbidding = capture_of_thread;
  if (forbidding == nullptr && mode_of_thread == cudaStreamCaptureModeGlobal) forbidding = global_capture;
  if (forbidding == nullptr) return cudaSuccess;
  forbidding->invalidated = true;
  return report(cudaErrorStreamCaptureUnsupported);
}

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
extern "C" {

cudaError_t cudaThreadExchangeStreamCaptureMode(cudaStreamCaptureMode* mode) {
  std::swap(*mode, mode_of_thread);
  return cudaSuccess;
}

cudaError_t cudaStreamBeginCapture(cudaStream_t stream, cudaStreamCaptureMode mode) {
  static std::atomic<unsigned long long> captures = 0;
  CUstream_st& own = resolve(stream);
  if (&own != stream || own.captured()) return report(cudaErrorIllegalState);
  own.capture = std::make_shared<Capture>();
  own.capture->id = ++captures;
  own.capture->mode = mode;
  own.capture->graph = new CUgraph_st;
  own.lane = 0;
  const std::scoped_lock lock(global_mutex);
  if (mode != cudaStreamCaptureModeRelaxed) capture_of_thread = own.capture.get();
  if (mode == cudaStreamCaptureModeGlobal) global_capture = own.capture.get();
  return cudaSuccess;
}

cudaError_t cudaStreamEndCapture(cudaStream_t stream, cudaGraph_t* graph) {
  *graph = nullptr;
  if (!resolve(stream).captured()) return report(cudaErrorIllegalState);
  Capture& capture = *stream->capture;
  const std::scoped_lock lock(global_mutex);
  capture.open = false;
  if (capture_of_thread == &capture) capture_of_thread = nullptr;
  if (global_capture == &capture) global_capture = nullptr;
  std::unique_ptr<CUgraph_st> made(capture.graph);
  if (capture.invalidated) return report(cudaErrorStreamCaptureInvalidated);
  if (!is_joined(capture)) return report(cudaErrorStreamCaptureUnjoined);
  *made = {std::move(capture.nodes), capture.lanes};
  *graph = made.release();
  return cudaSuccess;
}

cudaError_t cudaStreamIsCapturing(cudaStream_t stream, cudaStreamCaptureStatus* status) {
  const CUstream_st& own = resolve(stream);
  *status = !own.captured()            ? cudaStreamCaptureStatusNone
            : own.capture->invalidated ? cudaStreamCaptureStatusInvalidated
                                       : cudaStreamCaptureStatusActive;
  return cudaSuccess;
}

#if CUDART_VERSION >= 13000  // only PyTorch calls this function, and CUDA 12 has other parameters
cudaError_t cudaStreamGetCaptureInfo(cudaStream_t stream, cudaStreamCaptureStatus* status,
                                     unsigned long long* id, cudaGraph_t* graph,
                                     const cudaGraphNode_t** /*dependencies*/,
                                     const cudaGraphEdgeData** /*edges*/, std::size_t* dependency_count) {
  const CUstream_st& own = resolve(stream);
  if (id != nullptr && own.captured()) *id = own.capture->id;
  if (graph != nullptr && own.captured()) *graph = own.capture->graph;
  if (dependency_count != nullptr) *dependency_count = 0;
  return cudaStreamIsCapturing(stream, status);
}
#endif

cudaError_t cudaGraphGetNodes(cudaGraph_t graph, cudaGraphNode_t* nodes, std::size_t* count) {
  *count = graph->nodes.size();
  return report(nodes == nullptr ? cudaSuccess : cudaErrorNotSupported);
}

cudaError_t cudaGraphInstantiate(cudaGraphExec_t* executable, cudaGraph_t graph,
                                 unsigned long long /*flags*/) {
  *executable = new CUgraphExec_st{*graph, {}};
  for (std::size_t lane = 0; lane < graph->lanes; ++lane)
    (*executable)->queues.push_back(std::make_shared<Queue>());
  return cudaSuccess;
}
cudaError_t cudaGraphInstantiateWithFlags(cudaGraphExec_t* executable, cudaGraph_t graph,
                                          unsigned long long flags) {
  return cudaGraphInstantiate(executable, graph, flags);
}

cudaError_t cudaGraphLaunch(cudaGraphExec_t executable, cudaStream_t stream) {
  const std::vector<Node>& nodes = executable->graph.nodes;
  if (resolve(stream).captured()) return report(cudaErrorStreamCaptureUnsupported);
  enqueue(stream, nullptr);  // orders the graph with the legacy default stream
  std::vector<Mark> marks(nodes.size());
  for (std::size_t i = 0; i < nodes.size(); ++i) {
    Queue& queue = nodes[i].lane == 0 ? *resolve(stream).queue : *executable->queues[nodes[i].lane];
    if (nodes[i].after) queue.follow(marks[*nodes[i].after]);
    if (nodes[i].work) queue.push(nodes[i].work);
    marks[i] = queue.mark();
  }
  return cudaSuccess;
}

cudaError_t cudaGraphExecDestroy(cudaGraphExec_t executable) {
  for (const auto& queue : executable->queues) queue->close();
  delete executable;
  return cudaSuccess;
}
cudaError_t cudaGraphDestroy(cudaGraph_t graph) {
  delete graph;
  return cudaSuccess;
}

/// The destructor of a user object never runs here. CUDA allows it to be delayed.
cudaError_t cudaUserObjectCreate(cudaUserObject_t* object, void* data, cudaHostFn_t /*destroy*/,
                                 unsigned /*count*/, unsigned /*flags*/) {
  *object = static_cast<cudaUserObject_t>(data);
  return cudaSuccess;
}
cudaError_t cudaUserObjectRelease(cudaUserObject_t /*object*/, unsigned /*count*/) { return cudaSuccess; }
cudaError_t cudaGraphRetainUserObject(cudaGraph_t /*graph*/, cudaUserObject_t /*object*/, unsigned /*count*/,
                                      unsigned /*flags*/) {
  return cudaSuccess;
}

}  // extern "C"
// NOLINTEND(readability-inconsistent-declaration-parameter-name)

}  // namespace simulated_gpu
