#include "trainer/run/training_loop.h"

#include <algorithm>
#include <vector>

#include "core/system/host_clock.h"
#include "trainer/metric/evaluate.h"
#include "trainer/run/diagnose.h"
#include "trainer/run/refit_statistics.h"
#include "trainer/run/signals.h"
#include "trainer/setup/balancing.h"
#include "trainer/setup/parts.h"
#include "comm/collectives.h"

namespace lockstep::trainer {

namespace {

/// How many steps may be on their way: one runs while the host prepares the next.
constexpr int kInFlight = 2;

/// What a slow step still counts for after the next one.
constexpr double kFading = 0.9;

}  // namespace

TrainingLoop::TrainingLoop(const Parts& run, const Progress& from)
    : run_(run),
      at_(from),
      saver_({run.config, run.options.run_directory, run.log, run.saving, run.compute, run.engine, at_,
              run.constants, run.replica.store().all_parameters().canonical_count(), run.survivors_save}),
      token_(run.engine.saves_alone() ? RescueToken(run.options.run_directory, run.control) : RescueToken()),
      trace_(run.config.section("run"), run.plan.steps),
      latecomers_(balancing_advice(run.config, run.workload.traits(), run.engine.traits())),
      exchanges_(run.engine.exchange_interval()),
      balancer_({run.balancing, run.plan.shard, run.engine.traits(), run.engine.agrees_every(), from.next,
                 from.split},
                run.loader),
      straggler_(
          run.config.section("debug"), run.control.rank(), run.control.size(),
          static_cast<double>(run.plan.global) / (run.control.size() - run.engine.traits().server_ranks)),
      unsent_(run.config.section("debug")),
      ending_(run.config, from, run.options.began),
      energy_(run.replica.device(), run.control),
      limit_(std::make_shared<TimeLimit>(run.options.job_end)) {
  if (run.config.section("run").boolean("noise_scale")) noise_.emplace(run.plan.microbatch, run.plan.global);
  // What is evaluated at this step must be what its checkpoint holds.
  refitted_ = from.done - (from.rescued ? 1 : 0);
  at_.split = balancer_.split(from.next);
  if (balancer_.active()) run.engine.set_share(balancer_.share(from.next));
  plan_end();
  if (run.options.save_urgently && run.options.asked_to_stop && run.control.rank() == 0)
    urgent_saver_.emplace(saver_, run.options.asked_to_stop);
}

std::string TrainingLoop::stop_reason() const {
  const std::string asked = run_.options.asked_to_stop ? run_.options.asked_to_stop() : "";
  return asked.empty() ? limit_->reached() : asked;
}

/// All ranks come here after the same step.
void TrainingLoop::stop() {
  stop_ = true;
  why_stopped_ = agreed_reason(stop_reason(), run_.control);
  run_.log.note("asked to stop" + (why_stopped_.empty() ? "" : " by " + why_stopped_) +
                ": finishing the step and saving a checkpoint");
}

void TrainingLoop::plan_end() {
  const auto until_heeded = static_cast<double>(run_.engine.agrees_every() + run_.engine.delay());
  limit_->plan_for({.step_s = until_heeded * step_s_, .save_s = saver_.expected_save_s()});
}

void TrainingLoop::tell(const std::string& note) {
  if (!note.empty()) run_.log.note(note);
}

Outcome TrainingLoop::work() {
  check_stop_request();  // starting takes time: whoever was asked by then begins no step
  if (!stop_ && at_.judged != at_.done) run_periodic_tasks();  // it ended before it came to that
  while (at_.done < run_.plan.steps && !stop_ && ending_.reason(at_).empty()) {
    clock_.restart(now_s());
    const std::int64_t boundary = next_boundary();
    if (urgent_saver_) urgent_saver_->begin(at_);
    advance(boundary);
    if (urgent_saver_) urgent_saver_->end();
    unsent_.end(run_.engine);
    if (stop_) break;
    if (guard_due_) {
      save_periodic_checkpoint();
      tell(latecomers_.compare(run_.control));
    }
    if (at_.done == boundary) run_periodic_tasks();
  }
  average_replicas();
  if (const std::string reason = ending_.reason(at_); !reason.empty())
    tell("early stopping after " + std::to_string(at_.done) + " steps: " + reason);
  if (!stop_ && (at_.judged != at_.done || evaluation_.values.empty())) evaluate_now();
  saver_.save(SaveReason::last);
  if (stop_) run_.log.note(saver_.kept_text());
  return close(stop_ ? "stopped" : "done");
}

/// Between steps, where ranks may wait for each other.
void TrainingLoop::check_stop_request() {
  if (run_.control.maximum(stop_reason().empty() ? 0 : 1) > 0) stop();
}

/// Makes all replicas one model. Where they train by themselves, one may have stood still since ranks agreed
/// last, which all learn first.
void TrainingLoop::average_replicas() {
  at_.wire_bytes += run_.engine.drain();
  end_if_module_failed(at_.done - 1);
  if (run_.engine.out_of_sync()) {
    if (run_.control.maximum(bad_step_ ? 1 : 0) > 0) handle_nonfinite(at_.done - 1);
    run_.engine.average_replicas();
  }
  refit_average();
}

/// For every step that is evaluated, before its checkpoint is written; for other checkpoints where it costs
/// little.
void TrainingLoop::refit_average() {
  constexpr std::int64_t kRarely = 100;  // steps; a refit costs at most about seven
  const MovingAverage& ema = run_.engine.ema();
  if (ema.state().count == 0 || (refitted_ == at_.done && run_.engine.keeps_one_model())) return;
  const bool evaluated =
      at_.done >= run_.plan.steps || at_.due(run_.config.section("eval").integer("every_steps"));
  if (!evaluated && (stop_ || at_.done - refitted_ < kRarely)) return;
  saver_.finish_writing();
  std::vector<float> before(static_cast<std::size_t>(ema.state().count));
  copy_to_host(ema.state(), before.data());
  refit_statistics(ema, run_.replica, run_.loader, run_.plan, at_.done, run_.control, run_.compute);
  balancer_.loader_moved();
  if (run_.replica.spec().defers_failures && run_.control.first_error(run_.replica.module().failure())) {
    copy_from_host(before.data(), ema.state());  // the failed rank's statistics are incomplete
    end_if_module_failed(at_.done - 1);
  }
  refitted_ = at_.done;
  if (at_.rescued && at_.saved == at_.done) at_.saved = -1;  // save again, with these statistics
}

void TrainingLoop::save_periodic_checkpoint() {
  const double began_s = now_s();
  average_replicas();
  saver_.prepared_in(now_s() - began_s);
  saver_.save(SaveReason::guard);
  run_.engine.restore_local();
  guard_due_ = false;
  guarded_ = at_.done;
}

/// Does what is due at this step.
void TrainingLoop::run_periodic_tasks() {
  if (at_.done == 0) return;
  average_replicas();
  check_replicas_agree(run_.replica.store(), at_.done, run_.control);
  tell(latecomers_.compare(run_.control));
  if (at_.due(run_.config.section("checkpoint").integer("every_steps"))) saver_.save(SaveReason::asked);
  if (at_.done < run_.plan.steps && at_.due(run_.config.section("eval").integer("every_steps")))
    evaluate_now();
  run_.engine.restore_local();
}

std::int64_t TrainingLoop::next_boundary() const {
  std::int64_t boundary = run_.plan.steps;
  for (const char* section : {"eval", "checkpoint"}) {
    const std::int64_t every = run_.config.section(section).integer("every_steps");
    if (every > 0) boundary = std::min(boundary, at_.next_multiple(every));
  }
  return boundary;
}

/// Runs steps up to `boundary`, or until some rank was asked to stop or a guard is due.
void TrainingLoop::advance(std::int64_t boundary) {
  // Outlives the loop, as steps do that an error leaves on their way.
  const auto asked = [options = &run_.options, limit = limit_] {
    return (options->asked_to_stop && !options->asked_to_stop().empty()) || !limit->reached().empty();
  };
  if (run_.engine.asynchronous() != nullptr) return advance_asynchronously(boundary, asked);
  const int in_flight = run_.replica.spec().synchronous ? 1 : kInFlight;
  while (at_.done < boundary) {
    while (at_.next < boundary && !stop_ && !guard_due_ && run_.engine.in_flight() < in_flight) {
      trace_.before(at_.next, run_.engine, run_.compute, run_.control);
      if (balancer_.active()) deal_microbatches();
      straggler_.delay(at_.next, run_.compute, balancer_.load(at_.next));
      unsent_.before(at_.next, run_.engine, run_.compute);
      run_.engine.enqueue(at_.next, run_.rate.at(at_.next), run_.loader,
                          {.save = saver_.due(), .stop = asked});
      ++at_.next;
    }
    if (run_.engine.in_flight() == 0) return;
    finish_step();
  }
}

void TrainingLoop::deal_microbatches() {
  const StepShare share = balancer_.deal(at_.next);
  run_.engine.set_share(share);
  at_.split = balancer_.split(at_.next);
  tell(share.note);
}

void TrainingLoop::finish_step() {
  const StepResult result = run_.engine.collect();
  at_.wire_bytes += result.wire_bytes;
  guard_due_ = guard_due_ || (result.save && result.reported >= guarded_);
  // Before anything can throw: rescue() saves the weights under this number.
  if (!result.skipped || !result.agreed) at_.done = result.step + 1;
  if (result.stop && !stop_) stop();
  if (result.skipped && !bad_step_) bad_step_ = result.reported;
  if (result.skipped && result.agreed) return handle_nonfinite(result.step);
  if (result.overflowed) run_.log.note(overflow_text(result));
  for (const std::string& note : run_.replica.module().take_notes()) tell(note);
  if (urgent_saver_) urgent_saver_->finished(at_);
  saver_.look();
  energy_.look();
  tell(trace_.after(at_.done, run_.engine, run_.options.run_directory, run_.control.rank()));
  last_loss_ = result.loss;
  const double waited = run_.loader.waited_s();
  const double seconds = clock_.took(result.ended_s, now_s());
  straggler_.took(result.step, seconds, result.exposed_comm_s);
  balancer_.took(result.step, seconds - result.exposed_comm_s);
  latecomers_.note({static_cast<float>(seconds), static_cast<float>(result.exposed_comm_s)}, result.agreed);
  tell(exchanges_.note({result.agreed, seconds, result.exposed_comm_s}, run_.control));
  run_.log.step({result, seconds, waited - data_waited_, limit_->left_s()});
  data_waited_ = waited;
  ending_.step(at_, waited, saver_.blocked_s());
  if (noise_ && !result.overflowed && result.sent) {
    noise_->note(result.own_square, static_cast<double>(result.gradient_norm));
    measure_noise(false);
  }
  step_s_ = std::max(seconds, kFading * step_s_);
  plan_end();
  if (!stop_) tell(limit_->shortfall(at_, run_.plan.steps));
}

void TrainingLoop::report_progress() const {
  if (run_.options.standing != nullptr)
    *run_.options.standing = {at_.done, checkpoint_name(at_.saved), saver_.save_s()};
}

/// All ranks come here after `step`. The parameters of a rank that met the number stand as they were before
/// its bad step, because it skipped every step after that too.
void TrainingLoop::handle_nonfinite(std::int64_t step) {
  while (run_.engine.in_flight() > 0) at_.wire_bytes += run_.engine.collect().wire_bytes;
  end_if_module_failed(step);
  const std::int64_t mine = bad_step_.value_or(step);
  const std::int64_t from = std::max(std::int64_t{0}, mine - run_.engine.delay());
  count_skips(1, mine, balancer_.rewind(from, mine));
  skip_through(step);
}

/// Collective. `step`: the first that this rank skipped. The suspects are the loader's next `microbatches`.
void TrainingLoop::count_skips(std::int64_t skips, std::int64_t step, std::int64_t microbatches) {
  const auto first = static_cast<std::int64_t>(-run_.control.maximum(-static_cast<double>(step)));
  const std::string culprit =
      diagnose_nonfinite(run_.replica, run_.loader, microbatches, run_.control, run_.compute);
  const bool stop = run_.config.section("train").text("on_nonfinite") == "stop";
  at_.skips += skips;
  if (stop || at_.skips > run_.config.section("train").integer("max_skips"))
    throw diverged(first, culprit, !stop);
  run_.log.note("skipped step " + std::to_string(first) + ": " + culprit);
}

/// Collective, with no step in flight. `step` is the last one that ran. Under a relaxed rule other ranks have
/// moved on, so the steps since the failure count as skipped.
void TrainingLoop::end_if_module_failed(std::int64_t step) {
  if (!run_.replica.spec().defers_failures) return;
  const auto error = run_.control.first_error(run_.replica.module().failure());
  if (!error) return;
  if (urgent_saver_) urgent_saver_->end();
  unsent_.end(run_.engine);
  if (!run_.engine.keeps_one_model() || run_.engine.delay() > 0) {
    tell("the gradients from the failure up to step " + std::to_string(step + 1) + " are skipped");
    skip_through(step);
    at_.wire_bytes += run_.engine.drain();
    run_.engine.average_replicas();
  }
  saver_.save_and_wait(SaveReason::guard);
  throw comm::SharedError(*error);
}

void TrainingLoop::skip_through(std::int64_t step) {
  run_.engine.acknowledge();
  bad_step_.reset();
  at_.done = at_.next = step + 1;
  run_.loader.seek(at_.next);
  balancer_.loader_moved();
  clock_.restart(now_s());
}

void TrainingLoop::measure_noise(bool last) {
  if (const auto scale = noise_->estimate(run_.control, last)) run_.log.noise(at_.done, *scale);
}

void TrainingLoop::evaluate_now() {
  saver_.save_and_wait(SaveReason::guard);
  EvaluationOptions options = evaluation_options(run_.config, run_.plan.microbatch);
  options.examples = [this](std::int64_t microbatches) {
    return run_.workload.observe_examples(microbatches);
  };
  options.give_up = [this] {
    const auto& peer_lost = run_.options.failure.peer_lost;
    return !stop_reason().empty() || (peer_lost && peer_lost());
  };
  const MovingAverage& ema = run_.engine.ema();
  options.state = ema.state();
  const FlatSpan values = ema.values().count > 0 ? ema.values() : run_.replica.store().values();
  const Evaluation found =
      evaluate(run_.replica, values, run_.workload.evaluation_data(), options, run_.control, run_.compute);
  run_.replica.refresh_working(run_.replica.store().values(), run_.compute);
  if (found.values.empty()) return check_stop_request();  // a resumed run evaluates
  evaluation_ = found;
  const bool best = at_.note_evaluation(evaluation_.values.front().second, evaluation_.larger_is_better);
  ending_.judge(at_, found, run_.loader.waited_s(), saver_.blocked_s());
  run_.log.evaluation(at_.done, evaluation_, best);
  saver_.add_evaluation();
  if (best && run_.config.section("checkpoint").boolean("best")) saver_.save(SaveReason::asked);
}

Outcome TrainingLoop::close(const std::string& status) {
  tell(trace_.close(run_.engine, run_.options.run_directory, run_.control.rank()));
  if (noise_) measure_noise(true);
  Outcome outcome;
  outcome.exit_code = status == "done" ? 0 : kStoppedExitCode;
  tell(latecomers_.compare(run_.control));
  outcome.end = {status,
                 at_.done,
                 run_.replica.store().parameter_hash(),
                 run_.replica.store().state_hash(),
                 checkpoint_name(at_.saved),
                 at_.wire_bytes,
                 latecomers_.so_far(),
                 ending_.target(at_),
                 energy_.joules(run_.control)};
  if (const AsynchronousRule* rule = run_.engine.asynchronous())
    outcome.end.staleness = rule->staleness_histogram();
  outcome.end.split = at_.split;
  outcome.reason = why_stopped_;
  outcome.last_loss = last_loss_;
  outcome.evaluation = evaluation_;
  run_.log.finish(outcome.end);
  run_.control.barrier();
  return outcome;
}

}  // namespace lockstep::trainer
