// The communicators of a transport and its duplicates. A recorded step may wait in any of them, so when one
// is given up all are.
#pragma once

#include <functional>
#include <future>
#include <memory>
#include <mutex>
#include <vector>

#include "comm/failure/report.h"
#include "comm/nccl/communicator.h"
#include "core/cuda/failure.h"

namespace lockstep::comm {

class CommunicatorFamily {
 public:
  void add(std::shared_ptr<Communicator> communicator);
  void remove(const std::shared_ptr<Communicator>& communicator);
  /// Sets failure(), then blocks until all have ended. All at once: NCCL waits in each for the graphs that
  /// use it, and they may be stuck in another.
  void abort(const Error& error);
  /// Must propagate to every stream that uses a communicator, so that none takes the output of an aborted
  /// kernel for a result.
  [[nodiscard]] cuda::Failure& failure() noexcept { return failure_; }

  /// Runs a call in which NCCL connects to other ranks, which has no timeout of its own. After the deadline,
  /// or when `post` (may be null) knows of a lost rank, fails the family and throws. The call then keeps
  /// running on its thread, so it must own its data. If it ever returns, the family is aborted.
  void connect(const Operation& operation, const TransportSite& site, Watchpost* post,
               std::function<void()> call);

 private:
  [[noreturn]] void abandon(const Error& error, std::future<void> call);
  [[nodiscard]] std::vector<std::shared_ptr<Communicator>> members();

  cuda::Failure failure_;
  std::mutex mutex_;
  std::vector<std::shared_ptr<Communicator>> all_;
};

}  // namespace lockstep::comm
