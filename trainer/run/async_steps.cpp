#include "trainer/run/async_steps.h"

#include <functional>
#include <utility>

#include "comm/traffic_log.h"
#include "core/system/host_clock.h"
#include "trainer/run/diagnose.h"
#include "trainer/setup/replay.h"

namespace lockstep::trainer {

AsyncBarrier AsyncSteps::run_until(std::int64_t boundary) {
  run_.progress.next = boundary;
  const std::string choices = automatic_choices(run_.config, run_.device, run_.constants);
  const AsyncBarrier barrier =
      run_.engine->asynchronous()->run({.run_directory = run_.options.run_directory,
                                        .loader = *run_.loader,
                                        .from = run_.progress.done,
                                        .to = boundary,
                                        .choices = choices,
                                        .local_step = std::bind_front(&AsyncSteps::local_step, this),
                                        .log_steps = std::bind_front(&AsyncSteps::log_steps, this),
                                        .note = std::bind_front(&RunContext::note, &run_),
                                        .wants_stop = stop_.poller()});
  run_.progress.done = run_.progress.next = barrier.step;
  return barrier;
}

StepResult AsyncSteps::local_step(std::int64_t step, std::int64_t first_microbatch) {
  run_.check_peers();
  StepEngine& engine = *run_.engine;
  const data::Shard& shard = run_.plan.shard;
  const int workers = shard.ranks - engine.traits().server_ranks;
  const double load = static_cast<double>(shard.count * workers) / static_cast<double>(shard.per_step);
  for (const auto& observer : observers_) observer->before_step(step, load);
  const double began_s = now_s();
  engine.enqueue(step, run_.begin_step(step), *run_.loader,
                 {.save = checkpointer_.due(), .stop = stop_.poller()});
  StepResult result = engine.collect();
  const double seconds = now_s() - began_s;
  last_rate_ = result.rate;
  wire_bytes_ += result.new_bytes;
  comm::log_step_traffic(run_.control.rank(), result.new_bytes);
  exposed_comm_s_ += result.exposed_comm_s;
  if (result.skipped) {  // by this group alone, which continues until the barrier
    engine.acknowledge();
    skipped_.push_back(first_microbatch);
  }
  if (result.overflowed) run_.note(overflow_text(result));
  checkpointer_.poll();
  for (const auto& observer : observers_) observer->after_step(result, seconds);
  return result;
}

/// This rank's costs cannot be attributed to single steps, so they are divided evenly.
void AsyncSteps::log_steps(const std::vector<AsyncStep>& steps, double waited_s) {
  const auto count = static_cast<double>(steps.size());
  const std::int64_t wire_bytes = std::exchange(wire_bytes_, 0) + run_.engine->drain();
  const double data_wait_s = run_.take_data_wait_s() / count;
  StepResult result;
  result.uneven = true;
  result.wire_bytes = wire_bytes / std::ssize(steps);
  result.exposed_comm_s = (std::exchange(exposed_comm_s_, 0) + waited_s) / count;
  for (const AsyncStep& step : steps) {
    result.step = result.reported = step.step;
    result.staleness = step.staleness;
    result.rate = run_.optimizer->opaque() ? last_rate_ : run_.scheduled_rate(step.step);
    result.loss = step.loss;
    result.gradient_norm = step.gradient_norm;
    run_.log->step({result, step.seconds, data_wait_s, stop_.time_left_s()});
  }
  run_.progress.wire_bytes += wire_bytes;
  run_.progress.done = result.step + 1;
  stop_.after_updates(steps.back().ticket_s);
}

void AsyncSteps::report_skipped_steps() {
  const data::Shard& shard = run_.plan.shard;
  run_.loader->clear();
  for (const std::int64_t first : skipped_) run_.loader->append(first, shard.count);
  // All ranks of a group skip the same steps, so only its first rank counts them.
  const bool counts = run_.engine->traits().replica_of(shard.rank).front() == shard.rank;
  const double count = run_.control.sum(counts ? static_cast<double>(skipped_.size()) : 0);
  count_skipped_steps(run_,
                      {.count = static_cast<std::int64_t>(count),
                       .first_step = skipped_.empty() ? run_.plan.steps : skipped_.front() / shard.per_step,
                       .microbatches = std::ssize(skipped_) * shard.count});
}

}  // namespace lockstep::trainer
