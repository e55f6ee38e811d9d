// A training run from start to end. Every rank executes the same sequence:
//
//   set up                  RunContext(): data, model, optimizer, collectives
//   restore                 RunContext::start(): the newest checkpoint, or the initial weights
//   until the last step:
//     run_steps()           up to a boundary; StepEngine does forward, backward, all-reduce and update
//     run_scheduled_tasks() evaluation and checkpoint, while no step is in flight
//   evaluate, save, report
//
// All ranks must take the same branches, or their collectives would not match. So the loop acts on a stop
// request, the checkpoint timer or a NaN only once every rank knows of it, usually from a step's all-reduce.
//
// Measurements do not belong here: add a StepObserver in step_observers.cpp.
#include "trainer/run/training.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "comm/traffic_log.h"
#include "core/system/exit_codes.h"
#include "core/system/host_clock.h"
#include "core/system/log.h"
#include "core/system/signals.h"
#include "trainer/run/async_steps.h"
#include "trainer/run/diagnose.h"
#include "trainer/run/early_stopping.h"
#include "trainer/run/no_sync_steps.h"
#include "trainer/run/refit_statistics.h"
#include "trainer/run/rescue.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/step/clock.h"

namespace lockstep::trainer {

namespace {

class TrainingLoop {
  /// The body of run(), which adds the handling of errors.
  Outcome run_to_end() {
    run_.note_unused_settings();
    stop_.poll();  // set-up takes time, and a request that arrived meanwhile should not wait for a step
    // A resumed run may have been interrupted between its checkpoint and the evaluation of the same step.
    if (!stop_.agreed() && progress_.evaluated != progress_.done) run_scheduled_tasks();

    while (progress_.done < run_.plan.steps && !stop_.agreed() && early_stopping_.reason(progress_).empty()) {
      const std::int64_t boundary = next_boundary();
      // A background checkpoint must finish first, so that it does not store what the model's hooks change
      // between epochs.
      if (progress_.due(run_.plan.steps_per_epoch) && run_.workload->acts_between_epochs())
        checkpointer_.finish_writing();
      run_steps(boundary);
      if (stop_.agreed()) break;
      if (timer_expired_) save_periodic_checkpoint();
      if (progress_.done == boundary) run_scheduled_tasks();
    }

    average_replicas();
    if (const std::string reason = early_stopping_.reason(progress_); !reason.empty())
      run_.note("early stopping after " + std::to_string(progress_.done) + " steps: " + reason);
    await_comparison_of_copies();
    const bool evaluated = progress_.evaluated == progress_.done && !evaluation_.values.empty();
    if (!stop_.agreed() && !evaluated && evaluates(run_.config)) evaluate();
    checkpointer_.save(SaveReason::last);
    if (!stop_.agreed()) run_.workload->finish(progress_.done, evaluation_.values);
    return finish();
  }

  /// Runs steps up to `boundary`, or until the ranks have agreed to stop or to save.
  void run_steps(std::int64_t boundary) {
    // The host prepares the next step while one runs, unless the module computes on the calling thread.
    const int most_in_flight = run_.replica.spec().synchronous ? 1 : 2;
    const auto may_start = [&] { return progress_.next < boundary && !stop_.agreed() && !timer_expired_; };
    clock_.restart(now_s());
    stop_.begin_steps();
    if (engine_.asynchronous() != nullptr) {
      run_asynchronous_steps(boundary);
    } else {
      while (may_start() || engine_.in_flight() > 0) {
        if (may_start() &&
            engine_.in_flight() < (checkpointer_.keeps_exchange(progress_.next) ? 1 : most_in_flight))
          start_step(progress_.next);
        else
          finish_step(engine_.collect());
      }
    }
    stop_.end_steps();
    no_sync_steps_.end(engine_);
  }

  void start_step(std::int64_t step) {
    run_.check_peers();
    if (balancer_.active()) {
      const StepShare share = balancer_.deal(step);
      engine_.set_share(share);
      progress_.split = balancer_.split(step);
      run_.note(share.note);
    }
    for (const auto& observer : observers_) observer->before_step(step, balancer_.load(step));
    no_sync_steps_.before(step, engine_, *run_.compute);
    // These two requests travel with the step's all-reduce, and return in its result on every rank.
    const StepRequests requests{.save = checkpointer_.due(), .stop = stop_.poller()};
    engine_.enqueue(step, run_.begin_step(step), *run_.loader, requests);
    ++progress_.next;
  }

  void finish_step(const StepResult& result) {
    progress_.wire_bytes += result.new_bytes;
    if (!result.bytes_pending) comm::log_step_traffic(run_.control.rank(), result.wire_bytes);
    comm::log_simulated_step(run_.control.rank());
    // Count the step before anything can throw, because a rescue saves the weights under this number.
    if (!result.skipped || !result.agreed) progress_.done = result.step + 1;
    // Under a delayed rule, a request can arrive after the save that it asked for, and is then ignored.
    if (result.save && result.reported >= last_periodic_save_) timer_expired_ = true;
    if (result.stop) stop_.agree();
    if (result.skipped && !first_nonfinite_) first_nonfinite_ = result.reported;
    const std::int64_t samples = run_.loader->samples_in(result.step);
    if (result.skipped && result.agreed) return recover_from_nonfinite(result.step);
    if (result.overflowed) run_.note(overflow_text(result));
    for (const std::string& note : run_.replica.module().take_notes()) run_.note(note);

    const double seconds = clock_.took(result.ended_s, now_s());
    const std::int64_t more_samples = samples > 0 ? samples - progress_.global_batch : 0;
    progress_.more_samples += more_samples;
    last_loss_ = result.loss;
    checkpointer_.poll();
    stop_.after_step(seconds);
    balancer_.took(result.step, seconds - result.exposed_comm_s);
    run_.log->step({result, seconds, run_.take_data_wait_s(), stop_.time_left_s(), more_samples});
    early_stopping_.after_step(progress_, run_.loader->waited_s(), checkpointer_.blocked_s());
    for (const auto& observer : observers_) observer->after_step(result, seconds);
    checkpointer_.after_step(seconds);
  }

  /// The next step after which an evaluation or a checkpoint is scheduled, or else the last step.
  [[nodiscard]] std::int64_t next_boundary() const {
    std::int64_t boundary = run_.plan.steps;
    for (const std::int64_t every : {run_.evaluate_every, save_every_})
      if (every > 0) boundary = std::min(boundary, progress_.next_multiple(every));
    return boundary;
  }

  void run_scheduled_tasks() {
    if (progress_.done == 0) return;
    stop_if_copies_differ();
    average_replicas();
    check_replicas_agree(run_.replica.store(), progress_.done, run_.control);
    if (progress_.due(save_every_)) checkpointer_.save(SaveReason::scheduled);
    if (progress_.done < run_.plan.steps && progress_.due(run_.evaluate_every)) evaluate();
    engine_.restore_local();
  }

  void stop_if_copies_differ() { static_cast<void>(run_.workload->has_compared_copies(0)); }

  /// A final result must not come from copies that differ. A run that is stopped meanwhile waits after its
  /// resume.
  void await_comparison_of_copies() {
    constexpr double kPollEvery_s = 0.1;
    constexpr int kQuietPolls = 20;
    for (int polls = 0; !stop_.agreed() && !run_.workload->has_compared_copies(kPollEvery_s); ++polls) {
      if (polls == kQuietPolls)
        run_.note("waiting until the hosts have compared their copies of the data in full");
      stop_.poll();
    }
  }

  void save_periodic_checkpoint() {
    stop_if_copies_differ();
    const double began_s = now_s();
    average_replicas();
    checkpointer_.prepared_in(now_s() - began_s);
    checkpointer_.save(SaveReason::periodic);
    engine_.restore_local();
    timer_expired_ = false;
    last_periodic_save_ = progress_.done;
  }

  void evaluate() {
    checkpointer_.save_and_wait(SaveReason::periodic);  // an evaluation can be long, or fail
    const Evaluation result = run_.evaluate(stop_.poller());
    if (result.values.empty()) return stop_.poll();  // interrupted; the resumed run repeats it
    evaluation_ = result;
    const bool best = run_.record_evaluation(result);
    early_stopping_.after_evaluation(progress_, result, run_.loader->waited_s(), checkpointer_.blocked_s());
    run_.log->evaluation(progress_.done, result, best);
    checkpointer_.add_evaluation();
    if (best && keeps_best_) checkpointer_.save(SaveReason::scheduled);
  }

  /// Produces the one model that is evaluated and saved. Under a rule with local steps the replicas differ,
  /// and engine_.restore_local() lets each continue from its own weights afterwards.
  void average_replicas() {
    progress_.wire_bytes += engine_.drain();
    throw_if_module_failed(progress_.done - 1);
    checkpointer_.discard_exchange();
    if (engine_.out_of_sync()) {
      // A rank may have seen a NaN since the ranks last communicated.
      if (run_.control.any(first_nonfinite_.has_value())) recover_from_nonfinite(progress_.done - 1);
      engine_.average_replicas();
    }
    if (!ema_refit_.due(stop_.agreed())) return;
    checkpointer_.finish_writing();
    const bool refitted = ema_refit_.run();
    balancer_.loader_moved();
    if (!refitted) throw_if_module_failed(progress_.done - 1);
  }

  Outcome finish() {
    if (stop_.agreed()) run_.note(checkpointer_.stopped_text());
    RunEnd end{.status = stop_.agreed() ? "stopped" : "done",
               .steps = progress_.done,
               .parameter_hash = run_.replica.store().parameter_hash(),
               .state_hash = run_.replica.store().state_hash(),
               .checkpoint = checkpoint_name(progress_.saved),
               .wire_bytes = progress_.wire_bytes,
               .target = early_stopping_.target(progress_),
               .split = progress_.split};
    end.compressed_share = run_.compressed_share();
    for (const UnusedSetting& each : run_.config.unused()) end.unused_settings.push_back(each.key);
    end.unreported_bytes = engine_.unreported_bytes();
    if (const AsynchronousRule* rule = engine_.asynchronous()) end.staleness = rule->staleness_histogram();
    for (const auto& observer : observers_) observer->finish(end);
    run_.log->finish(end);
    run_.control.barrier();  // no rank may exit before the summary is written
    return {stop_.agreed() ? kStoppedExitCode : 0, stop_.reason(), end, last_loss_, evaluation_};
  }

  /// An asynchronous rule decides which step runs next, so it drives the steps until all ranks reach a
  /// barrier. The barrier carries the requests that a synchronous step's all-reduce would.
  void run_asynchronous_steps(std::int64_t boundary) {
    AsyncSteps steps(run_, observers_, checkpointer_, stop_);
    const AsyncBarrier barrier = steps.run_until(boundary);
    last_loss_ = barrier.loss;
    early_stopping_.after_step(progress_, run_.loader->waited_s(), checkpointer_.blocked_s());
    timer_expired_ = (barrier.flags & kWantsSave) != 0;
    if ((barrier.flags & kWantsStop) != 0) stop_.agree();
    if ((barrier.flags & kSawNonfinite) == 0) return;
    throw_if_module_failed(progress_.done - 1);
    steps.report_skipped_steps();
  }

  /// Called on all ranks after `step`. A rank that saw NaN or Inf has skipped every update since, so it still
  /// has its last valid weights. Finds the cause, then skips the steps or throws Fault::diverged.
  void recover_from_nonfinite(std::int64_t step) {
    while (engine_.in_flight() > 0) progress_.wire_bytes += engine_.collect().new_bytes;
    throw_if_module_failed(step);
    const std::int64_t first = first_nonfinite_.value_or(step);
    const std::int64_t suspects = balancer_.rewind(std::max<std::int64_t>(0, first - engine_.delay()), first);
    count_skipped_steps(run_, {.count = 1, .first_step = first, .microbatches = suspects});
    continue_after(step);
  }

  void continue_after(std::int64_t step) {
    engine_.acknowledge();
    first_nonfinite_.reset();
    progress_.done = progress_.next = step + 1;
    run_.loader->seek(progress_.next);
    balancer_.loader_moved();
    clock_.restart(now_s());
  }

  /// Collective, with no step in flight; `step` is the last that ran. A module that fails, as by a Python
  /// exception, reports NaN so that no rank is left waiting. Here all ranks save and throw its error.
  void throw_if_module_failed(std::int64_t step) {
    if (!run_.replica.spec().defers_failures) return;
    const auto error = run_.control.first_error(run_.replica.module().failure());
    if (!error) return;
    stop_.end_steps();
    no_sync_steps_.end(engine_);
    if (!engine_.keeps_one_model() || engine_.delay() > 0) {  // the other ranks have moved on
      run_.note("the gradients from the failure up to step " + std::to_string(step + 1) + " are skipped");
      continue_after(step);
      progress_.wire_bytes += engine_.drain();
      engine_.average_replicas();
    }
    checkpointer_.save_and_wait(SaveReason::periodic);
    throw comm::SharedError(*error);
  }

  [[nodiscard]] bool weights_are_valid() const {
    return !no_sync_steps_.replicas_differ() && run_.optimizer->intact();
  }

 public:
  /// Collective.
  explicit TrainingLoop(RunContext& run) : run_(run) {
    progress_.split = balancer_.split(progress_.next);
    if (balancer_.active()) engine_.set_share(balancer_.share(progress_.next));
  }

  Outcome run() {
    const auto with_checkpoint = [this](const Error& error) {
      return Error(error.fault(), error.what(),
                   error.hint() + (error.hint().empty() ? "" : "; ") + checkpointer_.text_after(error));
    };
    try {
      Outcome outcome = run_to_end();
      rescue_.not_needed();
      return outcome;
    } catch (const comm::SharedError& error) {  // all ranks are here, and have saved what they could
      rescue_.not_needed();
      throw comm::SharedError(with_checkpoint(error), error.rank(), error.host());
    } catch (const Error& error) {
      rescue_.after(error.fault(), weights_are_valid());
      throw with_checkpoint(error);
    } catch (const std::exception&) {
      rescue_.after(Fault::internal, weights_are_valid());
      log::warn("{}", checkpointer_.newest_text());
      throw;
    }
  }

 private:
  RunContext& run_;
  StepEngine& engine_ = *run_.engine;
  Progress& progress_ = run_.progress;
  const std::int64_t save_every_ = run_.config.section("checkpoint").integer("every_steps");
  const bool keeps_best_ = run_.config.section("checkpoint").boolean("best");

  Checkpointer checkpointer_{run_};
  StopRequest stop_{run_, checkpointer_};
  Rescue rescue_{run_, checkpointer_, stop_};
  LoadBalancer balancer_{run_.balance_options(), *run_.loader};
  EarlyStopping early_stopping_{run_.config, progress_, run_.options.began};
  EmaRefit ema_refit_{run_};
  NoSyncSteps no_sync_steps_{run_.config.section("debug")};
  StepObservers observers_ = make_step_observers(run_, checkpointer_);
  StepClock clock_;

  bool timer_expired_ = false;  ///< all ranks know that rank 0's checkpoint timer has expired
  std::int64_t last_periodic_save_ = 0;
  std::optional<std::int64_t> first_nonfinite_;  ///< the first step that this rank skipped for NaN or Inf
  float last_loss_ = 0;
  Evaluation evaluation_;
};

}  // namespace

Outcome train(RunContext& run, RunLog& log, const TrainingOptions& options) {
  run.start(log, options);
  return TrainingLoop(run).run();
}

Outcome train(const Config& config, comm::World& world, std::unique_ptr<Workload> workload, RunLog& log,
              const TrainingOptions& options) {
  RunContext run(config, world, std::move(workload), options.resume ? options.run_directory : "");
  return train(run, log, options);
}

}  // namespace lockstep::trainer
