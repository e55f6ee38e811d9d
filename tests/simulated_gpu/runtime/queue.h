// The work of one stream, which runs in the order of its arrival, at a time that hardware.order selects.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <mutex>

namespace simulated_gpu {

using Work = std::function<void()>;
class Queue;

/// A position in a queue. A default-constructed mark counts as reached.
struct Mark {
  std::shared_ptr<Queue> queue;
  std::uint64_t position = 0;

  /// Returns whether the mark has been reached. It does not block, but lets deferred work run, so that
  /// polling makes progress.
  [[nodiscard]] bool poll() const;
  void wait() const;
};

/// All methods are thread-safe.
class Queue : public std::enable_shared_from_this<Queue> {
 public:
  /// Appends work, and blocks while the queue is full. Empty work stands for a skipped kernel.
  void push(Work work);
  /// Makes later work wait until `mark` has been reached.
  void follow(const Mark& mark);
  /// Returns the position after all work so far.
  [[nodiscard]] Mark mark();
  [[nodiscard]] bool idle();
  /// Lets the work so far run after a short delay, even if nothing waits for it.
  void request_soon();
  /// Ends the queue's thread after the remaining work.
  void close();

  std::atomic<std::uint64_t> launches = 0;  ///< the number of kernels and transfers, which enqueue() counts

 private:
  friend struct Mark;
  void request(std::uint64_t position);
  void start_thread();
  void serve();

  std::mutex mutex_;
  std::condition_variable requested_more_, finished_more_;
  std::deque<Work> pending_;
  std::uint64_t pushed_ = 0, requested_ = 0, finished_ = 0, due_soon_ = 0;
  bool has_thread_ = false, closed_ = false;
};

}  // namespace simulated_gpu
