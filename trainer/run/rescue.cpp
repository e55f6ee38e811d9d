#include "trainer/run/rescue.h"

#include <algorithm>

namespace lockstep::trainer {

namespace {

/// Added to both timeouts, because ranks pause for seconds to let the failed rank report its error first.
constexpr double kRescueSlack_s = 10;

enum class Rescuer { this_rank, other_rank, nobody };

Rescuer rescuer_after(Fault fault, Device device, bool survivors_save) {
  if (fault == Fault::checkpoint || fault == Fault::busy) return Rescuer::nobody;
  const bool intact = fault == Fault::data || fault == Fault::config || fault == Fault::diverged ||
                      (fault == Fault::internal && device == Device{});
  if (intact) return Rescuer::this_rank;
  if (!survivors_save) return Rescuer::nobody;
  return fault == Fault::communication ? Rescuer::this_rank : Rescuer::other_rank;
}

}  // namespace

Rescue::Rescue(RunContext& run, Checkpointer& checkpointer, StopRequest& stop)
    : run_(run),
      checkpointer_(checkpointer),
      stop_(stop),
      token_(run.survivors_save() ? RescueToken(run.options.run_directory, run.control) : RescueToken()) {}

void Rescue::report_status() const {
  if (run_.options.status != nullptr)
    *run_.options.status = {run_.progress.done, checkpoint_name(run_.progress.saved), checkpointer_.save_s()};
}

void Rescue::not_needed() {
  if (run_.control.rank() == 0) token_.withdraw();
  report_status();
}

/// A step in flight may have updated the weights before the error.
void Rescue::count_applied_steps() noexcept {
  try {
    while (run_.engine->in_flight() > 0) {
      const StepResult result = run_.engine->collect();
      run_.progress.wire_bytes += result.new_bytes;
      if (!result.skipped) run_.progress.done = result.step + 1;
    }
  } catch (const std::exception&) {  // the failed step and those after it changed nothing
  }
}

/// Waits for the streams, which may have failed for another reason than the loop.
bool Rescue::replica_is_valid() noexcept {
  const int trainers = run_.control.size() - run_.engine->traits().server_ranks;
  if (run_.control.rank() >= trainers) return false;
  try {
    run_.engine->synchronize();
    return true;
  } catch (const Error& error) {
    return rescuer_after(error.fault(), run_.replica.device(), true) == Rescuer::this_rank;
  } catch (const std::exception&) {
    return false;
  }
}

void Rescue::after(Fault fault, bool replicas_equal) noexcept {
  Rescuer rescuer =
      replicas_equal ? rescuer_after(fault, run_.replica.device(), run_.survivors_save()) : Rescuer::nobody;
  try {
    stop_.end_steps();
    checkpointer_.finish_writing();
  } catch (const std::exception&) {  // a collective save fails with the rank that was lost
  }
  if (rescuer == Rescuer::this_rank) count_applied_steps();
  report_status();
  if (rescuer == Rescuer::nobody || !run_.survivors_save()) return token_.withdraw();
  if (rescuer == Rescuer::this_rank && !replica_is_valid()) rescuer = Rescuer::other_rank;

  const FailureHooks& hooks = run_.options.failure;
  const std::function<bool()> save = [&] {
    if (!checkpointer_.save_alone()) return false;
    report_status();
    if (hooks.record) hooks.record();  // before the waiting ranks continue
    return true;
  };
  const Progress& progress = run_.progress;
  // Under a local rule, other replicas may be ahead of this one.
  const bool unsaved =
      !run_.engine->keeps_one_model() || progress.done > std::max(progress.saved, progress.first);
  token_.rescue({.save = rescuer == Rescuer::this_rank ? save : nullptr,
                 .hand_over = unsaved ? hooks.hand_over : nullptr,
                 .claim_s = kRescueSlack_s + 2 * stop_.step_s(),
                 .save_s = kRescueSlack_s + 4 * checkpointer_.expected_save_s()});
  if (unsaved || progress.saved != progress.done) checkpointer_.find_rescued();
  report_status();
}

}  // namespace lockstep::trainer
