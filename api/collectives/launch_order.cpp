#include "api/collectives/launch_order.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <chrono>
#include <utility>

#include "core/error.h"

namespace lockstep::api {

LaunchOrder::LaunchOrder(Minimum minimum, double deadline_s)
    : minimum_(std::move(minimum)),
      deadline_s_(deadline_s),
      thread_("launch order", [this](Watchdog&) { serve(); }) {}

LaunchOrder::~LaunchOrder() {
  const std::lock_guard lock(mutex_);
  closing_ = true;  // the thread waits for work, not in Watchdog::sleep(), so it needs its own signal
  changed_.notify_all();
}

void LaunchOrder::add_queue(int queue) {
  const std::lock_guard lock(mutex_);
  queues_.try_emplace(queue);
}

void LaunchOrder::remove_queue(int queue) noexcept {
  const std::lock_guard lock(mutex_);
  queues_.erase(queue);
}

void LaunchOrder::enqueue(int queue, Launch launch) {
  {
    const std::lock_guard lock(mutex_);
    queues_.at(queue).push_back(std::move(launch));
  }
  changed_.notify_all();
}

void LaunchOrder::run(const Launch& launch) {
  {
    std::unique_lock lock(mutex_);
    turn_ = Turn::requested;
    changed_.notify_all();
    if (!changed_.wait_for(lock, std::chrono::duration<double>(deadline_s_),
                           [&] { return failure_ || turn_ == Turn::granted; })) {
      failure_ = std::make_exception_ptr(
          Error(Fault::communication,
                fmt::format("not all ranks launched their collectives within {} s", deadline_s_),
                "look for errors in the output of the other ranks, or increase run.deadline_s"));
    }
    if (failure_) std::rethrow_exception(failure_);
  }
  try {
    launch();
  } catch (...) {
    end_turn();
    throw;
  }
  end_turn();
}

void LaunchOrder::end_turn() {
  {
    const std::lock_guard lock(mutex_);
    turn_ = Turn::none;
  }
  changed_.notify_all();
}

/// The length of each queue, then 1 if run() is waiting.
std::vector<std::int64_t> LaunchOrder::pending() const {
  std::vector<std::int64_t> counts;
  counts.reserve(queues_.size() + 1);
  for (const auto& [number, queue] : queues_) counts.push_back(std::ssize(queue));
  counts.push_back(turn_ == Turn::requested ? 1 : 0);
  return counts;
}

/// Returns whether there was anything to launch.
bool LaunchOrder::launch_agreed(std::span<const std::int64_t> counts, std::unique_lock<std::mutex>& lock) {
  auto count = counts.begin();
  for (auto& [number, queue] : queues_) {
    for (std::int64_t left = *count++; left > 0; --left) {
      const Launch launch = std::move(queue.front());
      queue.pop_front();
      lock.unlock();
      launch();
      lock.lock();
    }
  }
  if (counts.back() > 0 && !failure_) {
    turn_ = Turn::granted;
    changed_.notify_all();
    changed_.wait(lock, [&] { return turn_ != Turn::granted; });
  }
  return std::ranges::max(counts) > 0;
}

void LaunchOrder::serve() noexcept {
  std::unique_lock lock(mutex_);
  try {
    // After a round without a launch, a rank rests until it has more to offer. A rank in run() gets nothing
    // more, so it joins every round.
    std::vector<std::int64_t> declined;
    while (true) {
      std::vector<std::int64_t> offered;
      changed_.wait(lock, [&] {
        offered = pending();
        return closing_ || offered.back() > 0 || (offered != declined && std::ranges::max(offered) > 0);
      });
      if (closing_ || failure_) return;
      std::vector<std::int64_t> agreed = offered;
      lock.unlock();
      minimum_(agreed);
      lock.lock();
      if (failure_) return;
      declined = launch_agreed(agreed, lock) ? std::vector<std::int64_t>() : offered;
    }
  } catch (...) {
    if (!lock.owns_lock()) lock.lock();
    failure_ = std::current_exception();
    changed_.notify_all();
  }
}

}  // namespace lockstep::api
