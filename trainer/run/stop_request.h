// Owns the decision to stop a run early. A request comes from the caller (usually a signal) or from the job's
// time limit, on any rank. The other ranks learn of it from the next step's all-reduce, or between steps from
// poll(); all then finish the steps in flight and save.
//
// A launcher may kill the ranks one second after it signals them, and a step can take longer. With
// TrainingOptions::save_urgently, a thread on rank 0 therefore saves the last completed step by itself if the
// loop does not respond in time.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>

#include "core/system/watchdog.h"
#include "trainer/run/checkpointer.h"
#include "trainer/run/time_limit.h"

namespace lockstep::trainer {

class StopRequest {
 public:
  StopRequest(RunContext& run, Checkpointer& checkpointer);

  /// Returns whether this rank wants to stop. It is thread-safe and may outlive this object, as do the steps
  /// that an error leaves in flight.
  [[nodiscard]] std::function<bool()> poller() const;
  /// Collective, between steps. Calls agree() if any rank wants to stop.
  void poll();
  /// Collective. Call when all ranks have learned that one of them wants to stop. May be repeated.
  void agree();
  /// The same on every rank.
  [[nodiscard]] bool agreed() const noexcept { return agreed_; }
  [[nodiscard]] const std::string& reason() const noexcept { return reason_; }

  /// The emergency save happens only between these calls. end_steps() waits for it, and may be repeated.
  void begin_steps();
  void end_steps();
  /// Records a completed step, and reserves enough time to stop before the time limit.
  void after_step(double seconds);
  /// The same, given how long the next update of the slowest rank or group takes. For asynchronous rules.
  void after_updates(double slowest_update_s);
  /// The duration of the slowest recent step.
  [[nodiscard]] double step_s() const noexcept { return step_s_; }
  [[nodiscard]] double time_left_s() const { return limit_->left_s(); }

 private:
  void save_if_the_loop_is_slow(Watchdog& self);

  RunContext& run_;
  Checkpointer& checkpointer_;
  std::shared_ptr<TimeLimit> limit_;
  std::function<std::string()> own_reason_;  ///< empty while this rank does not want to stop
  bool agreed_ = false;
  std::string reason_;
  double step_s_ = 0;

  std::mutex mutex_;                  ///< protects `at_begin_`; held during the emergency save
  std::optional<Progress> at_begin_;  ///< set while steps run
  std::atomic<std::int64_t> done_{0}, wire_bytes_{0};  ///< atomic, so that steps never wait for that save
  std::atomic<double> rule_delay_s_{0};  ///< by which the rule may delay a stop, beyond one step
  std::optional<Watchdog> emergency_;
};

}  // namespace lockstep::trainer
