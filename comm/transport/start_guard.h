// A start-up timeout. Open MPI hangs if ranks cannot reach each other, for example over a container network.
#pragma once

#include <condition_variable>
#include <mutex>
#include <thread>

namespace lockstep::comm {

/// Covers start-up from construction to destruction. Rank 0 logs a message if that is slow. After `limit_s`
/// the process exits with the code of Fault::communication, because the caller is stuck inside MPI.
class StartGuard {
 public:
  StartGuard(int rank, double limit_s);
  StartGuard(const StartGuard&) = delete;
  StartGuard& operator=(const StartGuard&) = delete;
  ~StartGuard();

 private:
  void watch(int rank, double limit_s);
  /// Whether the job started meanwhile.
  [[nodiscard]] bool started_within(double seconds);

  std::mutex mutex_;
  std::condition_variable change_;
  bool started_ = false;
  std::thread thread_;
};

}  // namespace lockstep::comm
