// Ends a multi-process test that stalls, after printing where each thread of each rank stands.
#pragma once

#include <chrono>
#include <condition_variable>
#include <cstdio>
#include <cstdlib>
#include <mutex>
#include <string>
#include <thread>
#include <utility>

#include "comm/failure/stacks.h"

namespace lockstep::trainer {

class StallReport {
 public:
  /// A phase that lasts longer than `limit` is a stall.
  StallReport(int rank, std::chrono::seconds limit)
      : rank_(rank), limit_(limit), thread_([this](const std::stop_token& stop) { watch(stop); }) {}

  void enter(std::string phase) {
    const std::lock_guard lock(mutex_);
    phase_ = std::move(phase);
    changed_.notify_all();
  }

 private:
  void watch(const std::stop_token& stop) {
    std::unique_lock lock(mutex_);
    std::string seen = phase_;
    while (changed_.wait_for(lock, stop, limit_, [&] { return phase_ != seen; })) seen = phase_;
    if (stop.stop_requested()) return;
    std::fprintf(stderr, "rank %d STALLED for %d s in: %s\n", rank_, static_cast<int>(limit_.count()),
                 seen.c_str());
    for (const comm::ThreadStack& stack : comm::stacks_of_threads()) {
      std::string frames;
      for (const std::string& frame : stack.frames) frames += " < " + frame.substr(0, 60);
      std::fprintf(stderr, "rank %d, thread %s%s\n", rank_, stack.name.c_str(), frames.c_str());
    }
    std::this_thread::sleep_for(std::chrono::seconds(5));  // for the reports of the other ranks
    std::_Exit(1);
  }

  int rank_;
  std::chrono::seconds limit_;
  std::mutex mutex_;
  std::condition_variable_any changed_;
  std::string phase_ = "start-up";
  std::jthread thread_;
};

}  // namespace lockstep::trainer
