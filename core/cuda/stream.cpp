#include "core/cuda/stream.h"

#include <utility>

#include "core/cuda/failure.h"
#include "core/cuda/owned.h"
#include "core/device/event_state.h"
#include "core/error.h"

namespace lockstep::cuda {

namespace {

/// Asks without leaving "not ready" behind as the thread's last error.
cudaError_t query(const OwnEvent& event) {
  const cudaError_t status = cudaEventQuery(event.get());
  if (status == cudaErrorNotReady) static_cast<void>(cudaGetLastError());
  return status;
}

struct CudaEventState final : Event::State {
  CudaEventState(Device where, std::shared_ptr<Failure> cell)
      : device(where), event(cudaEventDisableTiming | cudaEventBlockingSync), failures(std::move(cell)) {}

  [[nodiscard]] bool complete() const override { return captured || query(event) != cudaErrorNotReady; }
  void wait() const override {
    if (captured) return;
    use(device);
    const cudaError_t status = cudaEventSynchronize(event.get());
    if (status == cudaSuccess) return;
    static_cast<void>(cudaGetLastError());
    failures->set(error_of(status, "a CUDA stream failed"));
  }
  [[nodiscard]] std::shared_ptr<const Error> failure() const override { return failures->get(); }

  Device device;
  OwnEvent event;
  std::shared_ptr<Failure> failures;
  bool captured = false;  ///< recorded into a graph: an edge of it, no point in time
};

class CudaStream final : public Stream {
 public:
  explicit CudaStream(Device device) : device_(device), failures_(std::make_shared<Failure>()) {
    use(device);
    check(cudaStreamCreateWithFlags(&stream_, cudaStreamNonBlocking), "cudaStreamCreate");
    scratch_ = allocate(device, kScratchBytes);
    flag_ = allocate_pinned(sizeof(std::uint32_t));
    failures_->attach(flag());
  }
  ~CudaStream() override {
    static_cast<void>(cudaStreamSynchronize(stream_));
    if (!exported_) static_cast<void>(cudaStreamDestroy(stream_));
    failures_->attach(nullptr);
  }

  [[nodiscard]] Device device() const noexcept override { return device_; }
  [[nodiscard]] void* native_handle() override {
    use(device_);
    exported_ = true;
    return stream_;
  }
  [[nodiscard]] cudaStream_t get() const noexcept { return stream_; }
  [[nodiscard]] void* scratch() const noexcept { return scratch_.data(); }
  [[nodiscard]] std::uint32_t* flag() const noexcept { return static_cast<std::uint32_t*>(flag_.data()); }
  [[nodiscard]] const std::shared_ptr<Failure>& failure() const noexcept { return failures_; }

  void host(std::function<void()> work) override {
    use(device_);
    // A graph would run the task again and again, long after it is gone.
    if (capturing()) throw Error(Fault::internal, "a host task cannot be captured in a CUDA graph");
    auto task = std::make_unique<Task>(Task{std::move(work), failures_});
    check(cudaLaunchHostFunc(stream_, run_task, task.get()), "cudaLaunchHostFunc");
    static_cast<void>(task.release());  // run_task owns it now
  }

  [[nodiscard]] Event record() override {
    use(device_);
    auto state = std::make_shared<CudaEventState>(device_, failures_);
    state->captured = capturing();
    check(cudaEventRecord(state->event.get(), stream_), "cudaEventRecord");
    return Event(std::move(state));
  }

  void wait(const Event& event) override {
    if (event.state() == nullptr) return;
    if (const auto* other = dynamic_cast<const CudaEventState*>(event.state().get())) {
      wait_on_device(*other);
      return;
    }
    // A host stream's event: driver callbacks may not block, so the caller waits before it enqueues more.
    event.wait();
    if (auto error = event.state()->failure()) failures_->set(*error);
  }

  void synchronize() override {
    use(device_);
    if (capturing()) throw Error(Fault::internal, "cannot synchronise a stream during CUDA graph capture");
    const cudaError_t status = cudaStreamSynchronize(stream_);
    // A hardware fault is the likely cause of any earlier error.
    if (const auto error = failures_->get(); error && !is_hardware_fault(status)) throw Error(*error);
    check(status, "cudaStreamSynchronize");
  }

  void fail(const Error& error) override { failures_->set(error); }

 private:
  struct Task {
    std::function<void()> work;
    std::shared_ptr<Failure> failures;
  };

  static void CUDART_CB run_task(void* data) {
    const std::unique_ptr<Task> task(static_cast<Task*>(data));
    if (task->failures->get()) return;
    try {
      task->work();
    } catch (const Error& error) {
      task->failures->set(error);
    } catch (const std::exception& error) {
      task->failures->set(Error(Fault::internal, error.what()));
    }
  }

  [[nodiscard]] bool capturing() const {
    cudaStreamCaptureStatus status = cudaStreamCaptureStatusNone;
    check(cudaStreamIsCapturing(stream_, &status), "cudaStreamIsCapturing");
    return status != cudaStreamCaptureStatusNone;
  }

  void wait_on_device(const CudaEventState& other) {
    use(device_);
    other.failures->propagate_to(failures_);
    check(cudaStreamWaitEvent(stream_, other.event.get(), 0), "cudaStreamWaitEvent");
  }

  Device device_;
  cudaStream_t stream_ = nullptr;
  bool exported_ = false;  ///< PyTorch's allocators may use the handle until the process exits
  Memory scratch_, flag_;
  std::shared_ptr<Failure> failures_;
};

}  // namespace

std::unique_ptr<Stream> make_cuda_stream(Device device, const StreamOptions& /*options*/) {
  return std::make_unique<CudaStream>(device);
}

namespace {

CudaStream& cuda_stream(Stream& stream) {
  auto* found = dynamic_cast<CudaStream*>(&stream);
  if (found == nullptr) throw Error(Fault::internal, "a GPU operation was given a host stream");
  use(stream.device());
  return *found;
}

}  // namespace

cudaStream_t native(Stream& stream) { return cuda_stream(stream).get(); }

void* scratch(Stream& stream) { return cuda_stream(stream).scratch(); }

const std::shared_ptr<Failure>& stream_failure(Stream& stream) { return cuda_stream(stream).failure(); }

const volatile std::uint32_t* failure_flag(Stream& stream) { return cuda_stream(stream).flag(); }

}  // namespace lockstep::cuda
