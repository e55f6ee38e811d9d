// An NCCL communicator with the checks around it. Includes nccl.h: for .cpp files of this folder only.
#pragma once

#include <nccl.h>

#include <atomic>
#include <functional>
#include <memory>
#include <mutex>

#include "comm/nccl/nccl.h"

namespace lockstep::comm {

/// Throws Fault::communication naming `call` and what NCCL last said of it; Fault::unfit if the cause is a
/// hardware fault.
void check_nccl(ncclResult_t result, const char* call, ncclComm_t comm = nullptr);

struct CommunicatorOptions {
  int min_ctas = 0, max_ctas = 0;  ///< 0: NCCL's own choice
  bool register_memory = true;
};

/// Whether the loaded NCCL has symmetric windows (2.27). PyTorch loads its own NCCL, which may be older than
/// the one of the build, so everything else here must exist in 2.18.
[[nodiscard]] bool nccl_has_windows();

/// Owns one communicator. Any thread may abort it, which frees it; later uses are refused.
class Communicator : public std::enable_shared_from_this<Communicator> {
 public:
  /// Collective: `id` is the same on every rank.
  Communicator(const ncclUniqueId& id, int rank, int ranks, const CommunicatorOptions& options);
  /// Collective over `parent`: those of its ranks that pass the same `colour`, in the same order.
  Communicator(Communicator& parent, int colour, const CommunicatorOptions& options);
  Communicator(const Communicator&) = delete;
  Communicator& operator=(const Communicator&) = delete;
  ~Communicator();

  /// Runs `call` with the handle, which is valid only during the call. Throws if it was aborted.
  void use(const std::function<void(ncclComm_t)>& call);
  /// Collective; needs nccl_has_windows(). Zeroed memory that NCCL's symmetric kernels can read on all ranks.
  [[nodiscard]] Memory allocate_window(std::size_t bytes, Device device);
  [[nodiscard]] bool aborted() const noexcept { return aborted_; }
  /// Ends kernels that wait for peers, after a use() in progress has returned. May block until graphs that
  /// use the communicator are gone: nobody else waits for it.
  void abort() noexcept;
  /// The destructor will leak the communicator, because a call into NCCL has not returned.
  void abandon() noexcept { abandoned_ = true; }
  /// What went wrong behind the calls' backs, or ncclSuccess.
  [[nodiscard]] ncclResult_t asynchronous_error() const noexcept;

 private:
  void deregister(ncclWindow_t window) noexcept;

  ncclComm_t comm_ = nullptr;
  mutable std::timed_mutex mutex_;  ///< held by whoever is inside NCCL with the handle, except abort()
  std::atomic<bool> aborted_ = false, abandoned_ = false;
};

}  // namespace lockstep::comm
