// How the training loop ends after an error. A failed all-reduce never reaches the update, so each replica
// holds the model as of its last complete step, and one rank can save it without the others.
#include <algorithm>

#include "core/system/log.h"
#include "trainer/run/training_loop.h"
#include "comm/collectives.h"

namespace lockstep::trainer {

namespace {

/// Covers the time for which ranks leave the report of an error to the rank that had it.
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

Outcome TrainingLoop::run() {
  const auto with_checkpoint = [this](const Error& error) {
    return Error(error.fault(), error.what(),
                 error.hint() + (error.hint().empty() ? "" : "; ") + saver_.kept_text());
  };
  try {
    const Outcome outcome = work();
    if (run_.control.rank() == 0) token_.withdraw();
    report_progress();
    return outcome;
  } catch (const comm::SharedError& error) {
    if (run_.control.rank() == 0) token_.withdraw();
    report_progress();
    throw comm::SharedError(with_checkpoint(error), error.rank(), error.host());
  } catch (const Error& error) {
    rescue(error.fault());
    throw with_checkpoint(error);
  } catch (const std::exception&) {
    rescue(Fault::internal);
    log::warn("{}", saver_.kept_text());
    throw;
  }
}

void TrainingLoop::collect_applied_steps() noexcept {
  try {
    while (run_.engine.in_flight() > 0) {
      const StepResult result = run_.engine.collect();
      at_.wire_bytes += result.wire_bytes;
      if (!result.skipped) at_.done = result.step + 1;
    }
  } catch (const std::exception&) {  // the failed step and those after it changed nothing
  }
}

void TrainingLoop::rescue(Fault fault) noexcept {
  const Rescuer rescuer = unsent_.replicas_differ()
                              ? Rescuer::nobody
                              : rescuer_after(fault, run_.replica.device(), run_.survivors_save);
  try {
    if (urgent_saver_) urgent_saver_->end();
    saver_.finish_writing();
  } catch (const std::exception&) {  // a collective save fails with the rank that was lost
  }
  if (rescuer == Rescuer::this_rank) collect_applied_steps();
  report_progress();
  if (rescuer == Rescuer::nobody || !run_.engine.saves_alone()) return token_.withdraw();

  const FailureHooks& hooks = run_.options.failure;
  const std::function<bool()> save = [&] {
    if (!saver_.save_alone()) return false;
    report_progress();
    if (hooks.record) hooks.record();  // before the waiting ranks continue
    return true;
  };
  const bool unsaved = at_.done > std::max(at_.saved, at_.first);
  token_.rescue({.save = rescuer == Rescuer::this_rank ? save : nullptr,
                 .hand_over = unsaved ? hooks.hand_over : nullptr,
                 .claim_s = kRescueSlack_s + 2 * step_s_,
                 .save_s = kRescueSlack_s + 4 * saver_.expected_save_s()});
  if (at_.saved != at_.done) saver_.find_rescued();
  report_progress();
}

}  // namespace lockstep::trainer
