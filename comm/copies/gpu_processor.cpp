// The Processor of a GPU. It finds the CUDA driver at run time, so that a build without CUDA has it too.
#include <dlfcn.h>

#include <string>
#include <tuple>
#include <utility>

#include "comm/copies/processor.h"
#include "core/error.h"

namespace lockstep::comm::copies {
namespace {

/// A function of the CUDA Driver API. Handles and device addresses are passed as pointers.
template <class... Arguments>
class DriverFunction {
 public:
  explicit DriverFunction(const char* name) : name_(name) {
    static void* const driver = dlopen("libcuda.so.1", RTLD_NOW);
    if (driver != nullptr) function_ = reinterpret_cast<int (*)(Arguments...)>(dlsym(driver, name));
    if (function_ == nullptr) throw Error(Fault::device, std::string("the CUDA driver lacks ") + name);
  }
  /// Returns whether the call has succeeded.
  bool attempt(Arguments... arguments) const { return function_(arguments...) == 0; }
  void operator()(Arguments... arguments) const {
    if (const int status = function_(arguments...); status != 0)
      throw Error(Fault::device,
                  std::string(name_) + " has failed with CUDA error " + std::to_string(status));
  }

 private:
  const char* name_;
  int (*function_)(Arguments...) = nullptr;
};

class GpuProcessor final : public Processor {
 public:
  GpuProcessor(const GpuKernels& kernels, void* stream) : kernels_(kernels), stream_(stream) {}

  [[nodiscard]] bool is_immediate() const override { return false; }
  void survey(const Launch& launch) override { run(kernels_[0], launch); }
  void encode(const Launch& launch) override {
    run(kernels_[1], launch);
    run(kernels_[2], launch);
  }
  void decode(const Launch& launch, int count) override { run(kernels_[3], launch, count); }

  void then(std::function<void()> work) override {
    using Work = std::function<void()>;
    auto own = std::make_unique<Work>(std::move(work));
    const auto call = [](void* given) { (*std::unique_ptr<Work>(static_cast<Work*>(given)))(); };
    launch_host_function_(stream_, call, own.get());
    std::ignore = own.release();
  }

  std::function<void()> mark() override {
    void* handle = nullptr;
    create_event_(&handle, kEventWithoutTiming);
    const std::shared_ptr<void> event(handle,
                                      [destroy = destroy_event_](void* each) { destroy.attempt(each); });
    record_event_(handle, stream_);
    return [this, event] {
      if (!query_event_.attempt(event.get())) await_event_(event.get());
    };
  }

  Block allocate(std::size_t bytes, bool prefers_gpu) override {
    void* address = nullptr;
    const bool is_on_gpu = prefers_gpu && allocate_.attempt(&address, bytes);
    // With unified addressing, kernels reach pinned memory at the host's address.
    if (!is_on_gpu) allocate_pinned_(&address, bytes, 0);
    const auto release = [free = is_on_gpu ? free_ : free_pinned_](void* each) { free.attempt(each); };
    return {.data = {static_cast<std::uint8_t*>(address), release}, .is_on_gpu = is_on_gpu};
  }

  void copy(const void* from, void* to, std::size_t bytes) override { copy_(to, from, bytes, stream_); }

 private:
  static constexpr unsigned kEventWithoutTiming = 2, kWarp = 32;

  /// Launches a warp for each tile of each job.
  void run(void* kernel, Launch launch, int jobs = 1) {
    void* argument = &launch;
    const auto tiles = static_cast<unsigned>(tiles_in(launch.size));
    launch_kernel_(kernel, tiles, static_cast<unsigned>(jobs), 1, kWarp, 1, 1, 0, stream_, &argument,
                   nullptr);
  }

  GpuKernels kernels_;
  void* stream_;
  DriverFunction<void*, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, void*, void**,
                 void**>
      launch_kernel_{"cuLaunchKernel"};
  DriverFunction<void*, void (*)(void*), void*> launch_host_function_{"cuLaunchHostFunc"};
  DriverFunction<void**, unsigned> create_event_{"cuEventCreate"};
  DriverFunction<void*, void*> record_event_{"cuEventRecord"};
  DriverFunction<void*> query_event_{"cuEventQuery"}, await_event_{"cuEventSynchronize"};
  DriverFunction<void*> destroy_event_{"cuEventDestroy_v2"};
  DriverFunction<void**, std::size_t> allocate_{"cuMemAlloc_v2"};
  DriverFunction<void**, std::size_t, unsigned> allocate_pinned_{"cuMemHostAlloc"};
  DriverFunction<void*> free_{"cuMemFree_v2"}, free_pinned_{"cuMemFreeHost"};
  DriverFunction<void*, const void*, std::size_t, void*> copy_{"cuMemcpyAsync"};
};

}  // namespace

std::unique_ptr<Processor> gpu_processor(const GpuKernels& kernels, void* stream) {
  return std::make_unique<GpuProcessor>(kernels, stream);
}

}  // namespace lockstep::comm::copies
