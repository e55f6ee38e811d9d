// One order, the same on all ranks, for launching the collectives of several connections. NCCL can deadlock
// without it, and ranks reach their buckets at different points of their programs.
//
// Each source of launches has a queue. While a rank has something queued, its thread takes part in rounds:
// the ranks agree on how many entries of each queue all of them have, and launch those, queue by queue. So
// no kernel waits for a peer that is still busy on the host, which would also block cudaFree().
#pragma once

#include <condition_variable>
#include <cstdint>
#include <deque>
#include <exception>
#include <functional>
#include <map>
#include <mutex>
#include <span>
#include <vector>

#include "core/system/watchdog.h"

namespace lockstep::api {

/// Use it from one thread at a time. After a failure nothing more is launched, and run() throws it.
class LaunchOrder {
 public:
  using Launch = std::function<void()>;
  /// Collective, blocks. Replaces each count with its minimum over the ranks.
  using Minimum = std::function<void(std::span<std::int64_t>)>;

  /// `deadline_s` limits how long run() waits for its turn.
  LaunchOrder(Minimum minimum, double deadline_s);
  LaunchOrder(const LaunchOrder&) = delete;
  LaunchOrder& operator=(const LaunchOrder&) = delete;
  /// All queues must be empty.
  ~LaunchOrder();

  /// Queues are numbered from 0. While rounds can occur, call these two only within run(), on all ranks.
  void add_queue(int queue);
  void remove_queue(int queue) noexcept;
  /// Does not block. `launch` runs on the order's thread, once all ranks have queued as many in `queue`.
  void enqueue(int queue, Launch launch);
  /// Collective, blocks. Calls `launch` on this thread, after everything that all ranks had queued before
  /// their call and while nothing else is launched. What `launch` throws is no failure of the order.
  void run(const Launch& launch);

 private:
  enum class Turn : std::uint8_t { none, requested, granted };

  void serve() noexcept;
  [[nodiscard]] std::vector<std::int64_t> pending() const;
  [[nodiscard]] bool launch_agreed(std::span<const std::int64_t> counts, std::unique_lock<std::mutex>& lock);
  void end_turn();

  Minimum minimum_;
  double deadline_s_;
  std::mutex mutex_;
  std::condition_variable changed_;
  std::map<int, std::deque<Launch>> queues_;
  Turn turn_ = Turn::none;
  bool closing_ = false;
  std::exception_ptr failure_;
  Watchdog thread_;  ///< last: it uses the members above
};

}  // namespace lockstep::api
