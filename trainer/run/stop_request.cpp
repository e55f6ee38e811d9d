#include "trainer/run/stop_request.h"

#include <algorithm>
#include <chrono>

#include "core/system/log.h"
#include "job/usage/usage_record.h"

namespace lockstep::trainer {

StopRequest::StopRequest(RunContext& run, Checkpointer& checkpointer)
    : run_(run),
      checkpointer_(checkpointer),
      limit_(std::make_shared<TimeLimit>(run.options.job_end)),
      own_reason_([caller = &run.options.asked_to_stop, limit = limit_] {
        const std::string reason = *caller ? (*caller)() : "";
        return reason.empty() ? limit->reached() : reason;
      }) {
  limit_->plan_for({.save_s = checkpointer.expected_save_s()});
  if (run.options.save_urgently && run.options.asked_to_stop && run.control.rank() == 0)
    emergency_.emplace("emergency save", [this](Watchdog& self) { save_if_the_loop_is_slow(self); });
}

std::function<bool()> StopRequest::poller() const {
  return [reason = own_reason_] { return !reason().empty(); };
}

void StopRequest::poll() {
  if (run_.control.any(!own_reason_().empty())) agree();
}

void StopRequest::agree() {
  if (agreed_) return;
  agreed_ = true;
  const std::string own = own_reason_();
  const std::vector<int> asked = run_.control.ranks_where(!own.empty());  // a signal need not reach all
  if (!asked.empty()) reason_ = run_.control.broadcast(own, asked.front());
  run_.note("asked to stop" + (reason_.empty() ? "" : " by " + reason_) +
            ": finishing the step and saving a checkpoint");
}

void StopRequest::begin_steps() {
  const std::lock_guard lock(mutex_);
  at_begin_ = run_.progress;
  done_ = run_.progress.done;
  wire_bytes_ = run_.progress.wire_bytes;
}

void StopRequest::end_steps() {
  const std::lock_guard lock(mutex_);
  at_begin_.reset();
}

void StopRequest::after_step(double seconds) {
  constexpr double kDecay = 0.9;  // a slow step is remembered for some tens of steps
  step_s_ = std::max(seconds, kDecay * step_s_);
  // Under a relaxed rule, this many steps pass before all ranks know of a request.
  const std::int64_t steps = run_.engine->agrees_every() + run_.engine->delay();
  rule_delay_s_ = static_cast<double>(steps - 1) * step_s_;
  after_updates(static_cast<double>(steps) * step_s_);
}

void StopRequest::after_updates(double slowest_update_s) {
  done_ = run_.progress.done;
  wire_bytes_ = run_.progress.wire_bytes;
  limit_->plan_for({.step_s = slowest_update_s, .save_s = checkpointer_.expected_save_s()});
  if (!agreed_) run_.note(limit_->shortfall(run_.progress, run_.plan.steps));
}

void StopRequest::save_if_the_loop_is_slow(Watchdog& self) {
  constexpr std::chrono::milliseconds kPollEvery{50};
  // With short steps the loop gets there within this time, and a second save would only delay it.
  constexpr std::chrono::milliseconds kGracePeriod{150};
  // A stop for lack of memory does not trigger a save during the step, because such a save copies the model.
  const auto is_urgent = [](const std::string& reason) {
    return !reason.empty() && reason != kMemoryStopReason;
  };
  while (!is_urgent(run_.options.asked_to_stop()))
    if (!self.sleep(kPollEvery)) return;
  // A rule delays the stop by design. Launchers kill the ranks soon only after signals other than these.
  constexpr double kMargin = 2;
  const std::chrono::duration<double> rule_delay(kMargin * rule_delay_s_);
  const bool is_warning = run_.options.asked_to_stop().starts_with("SIGUSR");
  if (!self.sleep(kGracePeriod) || (is_warning && !self.sleep(rule_delay))) return;
  const std::lock_guard lock(mutex_);
  if (!at_begin_) return;
  Progress progress = *at_begin_;
  progress.done = done_;
  progress.wire_bytes = wire_bytes_;
  const std::string saved = checkpointer_.save_concurrently(progress);
  // A resume from this checkpoint reports what it lacks. Usually the loop saves a complete one after it.
  const bool is_by_design = run_.engine->agrees_every() + run_.engine->delay() > 1;
  log::line(
      is_by_design ? log::Level::info : log::Level::warn,
      fmt::format("asked to stop by {} during a step; in case the ranks are killed before they save, {}",
                  run_.options.asked_to_stop(), saved));
}

}  // namespace lockstep::trainer
