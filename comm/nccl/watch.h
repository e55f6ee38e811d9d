// Watches operations on a GPU: a thread that looks which have begun and not ended for longer than the
// deadline, and whether NCCL met an error. NCCL itself waits for ever. That thread's CUDA calls can block
// behind another thread that waits for the stuck kernel, for example to load a module or to free memory. A
// second thread, which makes no CUDA calls, applies the deadline to them.
#pragma once

#include <chrono>
#include <deque>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <vector>

#include "comm/failure/report.h"
#include "comm/nccl/family.h"
#include "core/device/stream.h"
#include "core/system/watchdog.h"

namespace lockstep::comm {

class NcclWatch {
 public:
  /// Ends all of `family`, to which `communicator` and what is added belong while the watch lives. `post` may
  /// be null.
  NcclWatch(std::shared_ptr<Communicator> communicator, std::shared_ptr<CommunicatorFamily> family,
            std::shared_ptr<Watchpost> post, int rank, const TransportSite& site);
  NcclWatch(const NcclWatch&) = delete;
  NcclWatch& operator=(const NcclWatch&) = delete;
  ~NcclWatch();

  /// Another communicator that operations may run on.
  void add(std::shared_ptr<Communicator> communicator);
  /// An operation that stands between two points of `stream`, which must live until its work has run.
  void add(const Operation& operation, Event begin, Event end, Stream& stream);

 private:
  using Clock = std::chrono::steady_clock;
  struct Watched {
    Operation operation;
    Event begin, end;
    Stream* stream = nullptr;
    Clock::time_point began{};  ///< when it was first seen begun
    bool running = false;
  };

  void serve(Watchdog& self);
  void guard(Watchdog& self);
  /// Runs `calls` without the lock and under the deadline. `watched_` must not be empty.
  void call_cuda(std::unique_lock<std::mutex>& lock, const std::function<void()>& calls);
  /// Removes the operations that have ended. True if the first of the others has expired.
  [[nodiscard]] bool look(std::unique_lock<std::mutex>& lock);
  [[nodiscard]] bool expired(Clock::time_point since) const;
  [[nodiscard]] Error report(const Operation& operation, Clock::time_point since) const;
  /// Under the lock.
  [[nodiscard]] ncclResult_t asynchronous_error() const;

  std::shared_ptr<CommunicatorFamily> family_;
  std::shared_ptr<Watchpost> post_;
  int rank_;
  TransportSite site_;
  std::mutex mutex_;  // guards what follows
  std::vector<std::shared_ptr<Communicator>> communicators_;
  std::deque<Watched> watched_;  ///< only serve() removes entries or uses their events
  std::optional<Clock::time_point> in_cuda_since_;
  std::optional<Watchdog> poller_, guard_;  ///< started once the communicator belongs to the family
};

}  // namespace lockstep::comm
