// [Runtime API, "Stream Management", "Event Management" and "Stream synchronization behavior"]
#include "streams.h"

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <mutex>
#include <thread>
#include <utility>

#include "devices.h"
#include "hardware.h"

namespace simulated_gpu {

using Clock = std::chrono::steady_clock;

/// What the most recent cudaEventRecord() has captured. Recording again does not affect earlier waits.
struct Record {
  Mark mark;
  std::shared_ptr<Queue> queue;
  std::uint64_t launches = 0;  ///< the launches on that queue before the event
  std::shared_ptr<Clock::time_point> time;
  std::shared_ptr<Capture> capture;
  std::size_t node = 0;
};

namespace {

std::mutex registry_mutex;  // guards the next two, and all events
// The list is never destroyed, because threads may use it during exit.
auto& all_streams = *new std::vector<cudaStream_t>;
std::array<cudaStream_t, 64> default_streams{};
std::atomic<int> blocking_streams = 0;

bool is_default(cudaStream_t stream) {
  return stream == nullptr || stream == cudaStreamLegacy || stream == cudaStreamPerThread;
}

cudaStream_t add_stream(bool blocking) {
  auto* const stream = all_streams.emplace_back(new CUstream_st);
  stream->device = current_device();
  stream->blocking = blocking;
  blocking_streams += blocking ? 1 : 0;
  return stream;
}

template <class Predicate>
std::vector<Mark> marks_of(int device, const Predicate& wanted) {
  const std::scoped_lock lock(registry_mutex);
  std::vector<Mark> marks;
  for (cudaStream_t each : all_streams)
    if (each->device == device && wanted(*each)) marks.push_back(each->queue->mark());
  return marks;
}

/// Returns the queue of `stream`, after applying the rule that the legacy default stream waits for all
/// blocking streams, and they wait for it.
Queue& queue_of(cudaStream_t stream) {
  const CUstream_st& own = resolve(stream);
  if (own.blocking) own.queue->follow(resolve(nullptr).queue->mark());
  if (is_default(stream) && blocking_streams > 0)
    for (const Mark& mark : marks_of(own.device, [](const CUstream_st& each) { return each.blocking; }))
      own.queue->follow(mark);
  return *own.queue;
}

cudaError_t sticky_fault() { return report(static_cast<cudaError_t>(hardware.fault)); }

/// Returns whether `mark` has been reached, as a status. cudaErrorNotReady is not kept as the last error.
cudaError_t query(const Mark& mark) {
  if (const cudaError_t status = sticky_fault()) return status;
  return mark.poll() ? cudaSuccess : cudaErrorNotReady;
}

cudaError_t wait_for(const std::vector<Mark>& marks, bool is_newest = true) {
  if (const cudaError_t status = unless_capturing()) return status;
  ++(is_newest ? counters.host_waits : counters.pacing_waits);
  for (const Mark& mark : marks) mark.wait();
  return cudaSuccess;
}

/// Returns `error` and invalidates the capture if it is still open. The host can neither query nor wait for
/// work that is being captured [Programming Guide, "Prohibited and Unhandled Operations"].
cudaError_t unless_open(const std::shared_ptr<Capture>& capture, cudaError_t error) {
  if (capture == nullptr || !capture->open) return cudaSuccess;
  capture->invalidated = true;
  return report(error);
}

}  // namespace
}  // namespace simulated_gpu

struct CUevent_st {
  bool timed = true;
  simulated_gpu::Record record;

  [[nodiscard]] simulated_gpu::Record read() const {
    const std::scoped_lock lock(simulated_gpu::registry_mutex);
    return record;
  }
};

namespace simulated_gpu {

CUstream_st& resolve(cudaStream_t stream) {
  if (!is_default(stream)) return *stream;
  static_cast<void>(use_context());
  const std::scoped_lock lock(registry_mutex);
  cudaStream_t& own = default_streams.at(static_cast<std::size_t>(current_device()));
  if (own == nullptr) own = add_stream(false);
  return *own;
}

void enqueue(cudaStream_t stream, Work work) {
  const CUstream_st& own = resolve(stream);
  ++own.queue->launches;
  if (!own.captured()) return queue_of(stream).push(std::move(work));
  own.capture->nodes.push_back({own.lane, work ? std::move(work) : [] {}, std::nullopt});
}

void charge_traffic(cudaStream_t stream, std::int64_t bytes) {
  counters.bytes_moved += bytes;
  if (hardware.memory_gb_s == 0) return;
  enqueue(stream, [cost = std::chrono::nanoseconds(bytes / hardware.memory_gb_s)] {
    // A sleep takes longer than most kernels, so the next ones are credited with the excess.
    thread_local std::chrono::nanoseconds owed{};
    owed += cost;
    const Clock::time_point began = Clock::now();
    std::this_thread::sleep_for(owed);
    owed -= Clock::now() - began;
  });
}

cudaError_t wait_for_device() {
  if (const cudaError_t status = use_context()) return status;
  return wait_for(marks_of(current_device(), [](const CUstream_st&) { return true; }));
}

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
extern "C" {

cudaError_t cudaDeviceSynchronize() {
  if (const cudaError_t status = wait_for_device()) return status;
  return sticky_fault();
}
cudaError_t cudaDeviceGetStreamPriorityRange(int* least, int* greatest) {
  *least = 0;
  *greatest = -5;
  return cudaSuccess;
}

cudaError_t cudaStreamCreateWithFlags(cudaStream_t* stream, unsigned flags) {
  if (const cudaError_t status = use_context()) return status;
  const std::scoped_lock lock(registry_mutex);
  *stream = add_stream((flags & cudaStreamNonBlocking) == 0);
  return cudaSuccess;
}
cudaError_t cudaStreamCreate(cudaStream_t* stream) { return cudaStreamCreateWithFlags(stream, 0); }
/// The priority is ignored, because CUDA treats it only as a hint.
cudaError_t cudaStreamCreateWithPriority(cudaStream_t* stream, unsigned flags, int /*priority*/) {
  return cudaStreamCreateWithFlags(stream, flags);
}
cudaError_t cudaStreamGetPriority(cudaStream_t /*stream*/, int* priority) {
  *priority = 0;
  return cudaSuccess;
}
/// The call returns at once, and the stream's remaining work still runs.
cudaError_t cudaStreamDestroy(cudaStream_t stream) {
  const std::scoped_lock lock(registry_mutex);
  stream->queue->close();
  blocking_streams -= std::exchange(stream->blocking, false) ? 1 : 0;
  if (!stream->queue->idle()) return cudaSuccess;  // cudaDeviceSynchronize() must still find it
  std::erase(all_streams, stream);
  delete stream;
  return cudaSuccess;
}
cudaError_t cudaStreamSynchronize(cudaStream_t stream) {
  if (const cudaError_t status = unless_open(resolve(stream).capture, cudaErrorStreamCaptureUnsupported))
    return status;
  if (const cudaError_t status = wait_for({queue_of(stream).mark()})) return status;
  return sticky_fault();
}
cudaError_t cudaStreamQuery(cudaStream_t stream) {
  if (const cudaError_t status = unless_open(resolve(stream).capture, cudaErrorStreamCaptureUnsupported))
    return status;
  return query(queue_of(stream).mark());
}
/// A thread may wait for the function without calling CUDA, so it is deferred only briefly.
cudaError_t cudaLaunchHostFunc(cudaStream_t stream, cudaHostFn_t function, void* data) {
  enqueue(stream, [=] { function(data); });
  if (!resolve(stream).captured()) resolve(stream).queue->request_soon();
  return cudaSuccess;
}

/// A stream that waits for a captured event joins the capture [Programming Guide, "Cross-stream Dependencies
/// and Events"].
cudaError_t cudaStreamWaitEvent(cudaStream_t stream, cudaEvent_t event, unsigned /*flags*/) {
  const Record record = event->read();
  CUstream_st& own = resolve(stream);
  if (record.capture != nullptr && record.capture->open) {
    if (std::exchange(own.capture, record.capture) != record.capture) own.lane = own.capture->lanes++;
    own.capture->nodes.push_back({own.lane, nullptr, record.node});
  } else if (!own.captured()) {
    queue_of(stream).follow(record.mark);
  }
  return cudaSuccess;
}

cudaError_t cudaEventCreateWithFlags(cudaEvent_t* event, unsigned flags) {
  *event = new CUevent_st{(flags & cudaEventDisableTiming) == 0, {}};
  return use_context();
}
cudaError_t cudaEventCreate(cudaEvent_t* event) { return cudaEventCreateWithFlags(event, 0); }
cudaError_t cudaEventDestroy(cudaEvent_t event) {
  delete event;
  return cudaSuccess;
}
cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t stream) {
  ++counters.events;
  Record record;
  if (const CUstream_st& own = resolve(stream); own.captured()) {
    record.capture = own.capture;
    record.node = own.capture->nodes.size();
    own.capture->nodes.push_back({own.lane, nullptr, std::nullopt});
  } else {
    Queue& queue = queue_of(stream);
    if (event->timed) record.time = std::make_shared<Clock::time_point>(Clock::now());
    if (event->timed && !queue.idle()) queue.push([time = record.time] { *time = Clock::now(); });
    record.mark = queue.mark();
    record.queue = own.queue;
    record.launches = queue.launches;
  }
  const std::scoped_lock lock(registry_mutex);
  std::swap(event->record, record);
  return cudaSuccess;
}
cudaError_t cudaEventRecordWithFlags(cudaEvent_t event, cudaStream_t stream, unsigned /*flags*/) {
  return cudaEventRecord(event, stream);
}
cudaError_t cudaEventQuery(cudaEvent_t event) {
  const Record record = event->read();
  if (const cudaError_t status = unless_open(record.capture, cudaErrorCapturedEvent)) return status;
  if (const cudaError_t status = unless_capturing()) return status;
  return query(record.mark);
}
cudaError_t cudaEventSynchronize(cudaEvent_t event) {
  const Record record = event->read();
  if (const cudaError_t status = unless_open(record.capture, cudaErrorCapturedEvent)) return status;
  const bool is_newest = record.queue != nullptr && record.queue->launches == record.launches;
  if (const cudaError_t status = wait_for({record.mark}, is_newest)) return status;
  return sticky_fault();
}
cudaError_t cudaEventElapsedTime(float* ms, cudaEvent_t start, cudaEvent_t end) {
  const Record first = start->read(), last = end->read();
  if (first.time == nullptr || last.time == nullptr) return report(cudaErrorInvalidResourceHandle);
  if (!first.mark.poll() || !last.mark.poll()) return cudaErrorNotReady;
  *ms = std::chrono::duration<float, std::milli>(*last.time - *first.time).count();
  return cudaSuccess;
}

}  // extern "C"
// NOLINTEND(readability-inconsistent-declaration-parameter-name)

}  // namespace simulated_gpu
