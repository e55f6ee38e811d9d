// The training loop between two barriers of an asynchronous rule.
#include <algorithm>
#include <utility>

#include "core/system/host_clock.h"
#include "trainer/run/training_loop.h"
#include "trainer/sync/async/protocol.h"

namespace lockstep::trainer {

void TrainingLoop::advance_asynchronously(std::int64_t boundary, const std::function<bool()>& asked) {
  StepResult costs;                   // of this rank, since the last logged step
  std::vector<std::int64_t> skipped;  // this rank's first microbatch of each skipped step
  const auto step = [&](std::int64_t number, std::int64_t first) {
    StepResult result = local_step(number, asked);
    costs.wire_bytes += result.wire_bytes;
    costs.exposed_comm_s += result.exposed_comm_s;
    if (result.skipped) skipped.push_back(first);
    return result;
  };
  const auto log = [&](const std::vector<AsyncStep>& steps, double waited_s) {
    costs.wire_bytes += run_.engine.drain();
    costs.exposed_comm_s += waited_s;
    log_steps(steps, std::exchange(costs, {}));
  };
  at_.next = boundary;
  const AsyncBarrier barrier =
      run_.engine.asynchronous()->run({run_.options.run_directory, run_.loader, at_.done, boundary, step, log,
                                       [this](const std::string& note) { tell(note); }, asked});
  at_.done = at_.next = barrier.step;
  last_loss_ = barrier.loss;
  ending_.step(at_, run_.loader.waited_s(), saver_.blocked_s());
  guard_due_ = (barrier.flags & kWantsSave) != 0;
  if ((barrier.flags & kWantsStop) != 0) stop();
  if ((barrier.flags & kSawNonfinite) == 0) return;

  end_if_module_failed(at_.done - 1);
  const data::Shard& shard = run_.plan.shard;
  run_.loader.clear();
  for (const std::int64_t first : skipped) run_.loader.append(first, shard.count);
  const bool leads = run_.engine.traits().replica_of(shard.rank).front() == shard.rank;
  const auto skips =
      static_cast<std::int64_t>(run_.control.sum(leads ? static_cast<double>(skipped.size()) : 0));
  count_skips(skips, skipped.empty() ? run_.plan.steps : skipped.front() / shard.per_step,
              std::ssize(skipped) * shard.count);
}

/// A step with NaN or Inf is skipped by its group alone, which continues until the barrier.
StepResult TrainingLoop::local_step(std::int64_t step, const std::function<bool()>& asked) {
  tell(trace_.after(step, run_.engine, run_.options.run_directory, run_.control.rank()));
  trace_.before(step, run_.engine, run_.compute, run_.control);
  const double began_s = now_s();
  const data::Shard& shard = run_.plan.shard;
  const int workers = shard.ranks - run_.engine.traits().server_ranks;
  straggler_.delay(step, run_.compute,
                   static_cast<double>(shard.count * workers) / static_cast<double>(shard.per_step));
  run_.engine.enqueue(step, run_.rate.at(std::min(step, run_.plan.steps - 1)), run_.loader,
                      {.save = saver_.due(), .stop = asked});
  StepResult result = run_.engine.collect();
  straggler_.took(step, now_s() - began_s, result.exposed_comm_s);
  if (result.skipped) run_.engine.acknowledge();
  if (result.overflowed) tell(overflow_text(result));
  saver_.look();
  energy_.look();
  return result;
}

void TrainingLoop::log_steps(const std::vector<AsyncStep>& steps, const StepResult& costs) {
  const auto count = static_cast<double>(steps.size());
  const double waited_s = run_.loader.waited_s();
  const double data_s = (waited_s - std::exchange(data_waited_, waited_s)) / count;
  StepResult result;
  result.uneven = true;
  result.wire_bytes = costs.wire_bytes / std::ssize(steps);
  result.exposed_comm_s = costs.exposed_comm_s / count;
  for (const AsyncStep& step : steps) {
    result.step = result.reported = step.step;
    result.staleness = step.staleness;
    result.rate = run_.rate.at(step.step);
    result.loss = step.loss;
    result.gradient_norm = step.gradient_norm;
    run_.log.step({result, step.seconds, data_s, limit_->left_s()});
  }
  at_.wire_bytes += costs.wire_bytes;
  at_.done = result.step + 1;
  if (urgent_saver_) urgent_saver_->finished(at_);
  limit_->plan_for({.step_s = steps.back().ticket_s, .save_s = saver_.expected_save_s()});
  tell(limit_->shortfall(at_, run_.plan.steps));
}

}  // namespace lockstep::trainer
