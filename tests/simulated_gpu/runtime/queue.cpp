// A queue's thread runs its work up to the furthest position that has been requested.
#include "queue.h"

#include <chrono>
#include <csignal>
#include <thread>
#include <utility>

#include "hardware.h"
#include "memory.h"

namespace simulated_gpu {
namespace {

// A launch blocks once the driver's queue is full [Runtime API, "API synchronization behavior": any call
// may block on internal resources]. NVIDIA does not state the depth; this is our choice.
constexpr std::uint64_t kDepth = 1024;
constexpr std::chrono::milliseconds kSoon(50);

void run(const Work& work) {
  if (!work) return;
  const DeviceAccess access;
  work();
}

}  // namespace

bool Mark::poll() const {
  if (queue == nullptr) return true;
  const std::scoped_lock lock(queue->mutex_);
  queue->request(position);
  return queue->finished_ >= position;
}

void Mark::wait() const {
  if (queue == nullptr) return;
  std::unique_lock lock(queue->mutex_);
  queue->request(position);
  queue->finished_more_.wait(lock, [&] { return queue->finished_ >= position; });
}

void Queue::push(Work work) {
  if (hardware.order == kImmediate) return run(work);
  std::unique_lock lock(mutex_);
  if (!work && finished_ == pushed_) return;
  pending_.push_back(std::move(work));
  const std::uint64_t position = ++pushed_;
  if (hardware.order == kConcurrent) request(position);
  if (position - finished_ <= kDepth) return;
  request(position - kDepth);
  finished_more_.wait(lock, [&] { return finished_ >= position - kDepth; });
}

void Queue::follow(const Mark& mark) {
  if (mark.queue == nullptr || mark.queue.get() == this) return;
  if (hardware.order == kConcurrent && mark.poll()) return;
  push([mark] { mark.wait(); });
}

Mark Queue::mark() {
  const std::scoped_lock lock(mutex_);
  return finished_ == pushed_ ? Mark{} : Mark{shared_from_this(), pushed_};
}

bool Queue::idle() { return mark().queue == nullptr; }

void Queue::request_soon() {
  const std::scoped_lock lock(mutex_);
  due_soon_ = pushed_;
  if (due_soon_ <= requested_) return;
  start_thread();
  requested_more_.notify_one();
}

void Queue::close() {
  const std::scoped_lock lock(mutex_);
  closed_ = true;
  request(pushed_);
  requested_more_.notify_one();
}

void Queue::request(std::uint64_t position) {
  if (position <= requested_) return;
  if (std::exchange(requested_, position) == finished_) requested_more_.notify_one();
  start_thread();
}

void Queue::start_thread() {
  if (std::exchange(has_thread_, true)) return;
  sigset_t all, before;  // signals belong to the program's own threads
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &before);
  std::thread([self = shared_from_this()] { self->serve(); }).detach();
  pthread_sigmask(SIG_SETMASK, &before, nullptr);
}

void Queue::serve() {
  pthread_setname_np(pthread_self(), "simulated GPU");
  std::unique_lock lock(mutex_);
  while (true) {
    const auto has_work = [&] { return finished_ < requested_ || closed_; };
    requested_more_.wait(lock, [&] { return has_work() || finished_ < due_soon_; });
    if (!requested_more_.wait_for(lock, kSoon, has_work)) requested_ = due_soon_;
    if (finished_ == requested_) return;
    Work work = std::move(pending_.front());
    pending_.pop_front();
    if (work) {
      lock.unlock();
      run(std::exchange(work, nullptr));
      lock.lock();
    }
    ++finished_;
    finished_more_.notify_all();
  }
}

}  // namespace simulated_gpu
