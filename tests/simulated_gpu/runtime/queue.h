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

/// A point in a queue. The default one has always been reached.
struct Mark {
  std::shared_ptr<Queue> queue;
  std::uint64_t position = 0;

  /// Does not block, but lets deferred work run, so that polling makes progress.
  [[nodiscard]] bool poll() const;
  void wait() const;
};

/// Any thread may call it.
class Queue : public std::enable_shared_from_this<Queue> {
 public:
  /// Empty work stands for a skipped kernel. Blocks while the queue is full.
  void push(Work work);
  /// Later work waits until that mark has been reached.
  void follow(const Mark& mark);
  /// The point after all work so far.
  [[nodiscard]] Mark mark();
  [[nodiscard]] bool idle();
  /// Lets the work so far run after a short delay, even if nothing waits for it.
  void request_soon();
  /// The thread ends after the remaining work.
  void close();

  std::atomic<std::uint64_t> launches = 0;  ///< of kernels and transfers, which enqueue() counts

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
