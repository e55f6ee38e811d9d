// What the simulated machine is like, which faults it has, and what it has counted.
// References such as [Runtime API, "Event Management"] are listed in ../README.md.
#pragma once

#include <atomic>
#include <cstdint>
#include <string>

namespace simulated_gpu {

/// When a stream runs its work. CUDA allows all three: it promises only the order within a stream and
/// across events [Programming Guide, "Streams"].
enum Order : std::int64_t {
  kImmediate,   ///< in the call that enqueues it
  kConcurrent,  ///< on the stream's own thread, as soon as it can
  kDeferred,    ///< on that thread, but only once something waits for it, so a missing wait reads old data
};

/// Each field is also the variable SIMULATED_GPU_<FIELD>, and a name for simulated_gpu_set().
/// The default is one healthy H100 with few multiprocessors.
struct Hardware {
  std::int64_t devices = 1;
  std::int64_t capability = 90;
  std::int64_t shared_bytes = 227 << 10;  ///< per block
  std::int64_t multiprocessors = 2;
  std::int64_t memory_mib = 8192;
  std::int64_t memory_gb_s = 0;  ///< the bandwidth at which kernels read and write; 0 is unlimited
  std::int64_t order = kImmediate;
  std::int64_t values = 1;      ///< 0 skips the kernels of libraries, and all large transfers
  std::int64_t link_mb_s = 0;   ///< the bandwidth of a rank in NCCL; 0 is unlimited, and -1 a link that hangs
  std::int64_t infiniband = 0;  ///< the network that NCCL logs
  std::int64_t fault = 0;       ///< a sticky cudaError_t, which queries and synchronisation return
  std::int64_t nccl_init = 0;   ///< the ncclResult_t of creating a communicator
  std::int64_t nccl_call = 0;   ///< the ncclResult_t of enqueuing an operation
  std::int64_t nccl_async = 0;  ///< the result of ncclCommGetAsyncError(); operations then never complete
  std::int64_t clock_reasons = 0;  ///< NVML's bits of nvmlClocksEventReasons
};
extern Hardware hardware;

/// What this process has done. Each field is also a name for simulated_gpu_count().
struct Counters {
  /// Waits for the newest work of a stream, which leave the stream idle.
  std::atomic<std::int64_t> host_waits;
  std::atomic<std::int64_t> pacing_waits;  ///< waits for an event that has later work after it
  std::atomic<std::int64_t> bytes_to_host, bytes_to_device, bytes_sent, kernels, events;
  std::atomic<std::int64_t> bytes_moved;  ///< read and written by kernels
  std::atomic<std::int64_t> contexts;     ///< one bit per physical device
};
extern Counters counters;

/// Returns whether a transfer of this size really copies its bytes. Small transfers always do, because the
/// host's control flow depends on them.
[[nodiscard]] inline bool moves(std::size_t bytes) { return hardware.values != 0 || bytes <= (64U << 10); }

/// Ends the process, for something that the simulation cannot do.
[[noreturn]] void unsupported(const std::string& what);

}  // namespace simulated_gpu
