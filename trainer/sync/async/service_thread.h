// Runs a rank's parameter server and coordinator while the rank computes, until all groups reach the barrier.
#pragma once

#include <atomic>
#include <functional>
#include <future>

#include "comm/mailbox.h"
#include "trainer/sync/async/coordinator.h"
#include "trainer/sync/async/parameter_server.h"

namespace lockstep::trainer {

class ServiceThread {
 public:
  /// Starts no thread if `server` and `coordinator` are both null. The referenced objects must outlive it.
  ServiceThread(const AsyncPlan& plan, comm::Mailbox& mailbox, ParameterServer* server,
                Coordinator* coordinator, std::function<bool()> wants_stop);
  ServiceThread(const ServiceThread&) = delete;
  ServiceThread& operator=(const ServiceThread&) = delete;
  /// Cancels the thread and waits for it.
  ~ServiceThread() { cancelled_ = true; }

  [[nodiscard]] bool ended() const;
  /// Blocks until the thread has ended, and rethrows its error.
  void join();

 private:
  void serve();
  [[nodiscard]] comm::Mailbox::Wait next_wait(const std::vector<int>& working) const;

  const AsyncPlan& plan_;
  comm::Mailbox& mailbox_;
  ParameterServer* server_;
  Coordinator* coordinator_;
  std::function<bool()> wants_stop_;
  std::atomic<bool> cancelled_{false};
  std::future<void> thread_;  ///< destroyed first
};

}  // namespace lockstep::trainer
