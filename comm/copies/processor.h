// Where the codec of the differences runs. A CPU executes each call at once. A GPU only enqueues it on one
// stream, so that the host's decisions take place between its kernels, without the script's thread.
#pragma once

#include <array>
#include <cstddef>
#include <functional>
#include <memory>

#include "comm/copies/piece_job.h"
#include "comm/copies/shelf.h"

namespace lockstep::comm::copies {

/// Only the script's thread may call it.
class Processor {
 public:
  virtual ~Processor() = default;
  /// Returns whether each call is complete when it returns.
  [[nodiscard]] virtual bool is_immediate() const = 0;

  /// These are the functions of host_codec.h. decode() takes `count` jobs of at most `launch.size` bytes.
  virtual void survey(const Launch& launch) = 0;
  virtual void encode(const Launch& launch) = 0;
  virtual void decode(const Launch& launch, int count) = 0;
  /// Runs `work` on the host, after all earlier calls and before all later ones. It must not throw, use this
  /// object or release a Block.
  virtual void then(std::function<void()> work) = 0;
  /// Returns a function that blocks until all calls so far are complete.
  [[nodiscard]] virtual std::function<void()> mark() = 0;

  /// Returns memory that both the host and the codec reach, or the GPU's own if it `prefers_gpu` and has
  /// some. Throws if there is none.
  [[nodiscard]] virtual Block allocate(std::size_t bytes, bool prefers_gpu) = 0;
  virtual void copy(const void* from, void* to, std::size_t bytes) = 0;
};

[[nodiscard]] std::unique_ptr<Processor> host_processor();

/// The CUfunction of each kernel of difference_kernels.cuh, in its order.
using GpuKernels = std::array<void*, 4>;
/// Uses the CUDA driver that the process has loaded. The context of `stream` must be current in each call.
[[nodiscard]] std::unique_ptr<Processor> gpu_processor(const GpuKernels& kernels, void* stream);

}  // namespace lockstep::comm::copies
