#include "trainer/sync/delta_mean.h"

#include "comm/compress/compression.h"
#include "comm/traffic_log.h"
#include "core/vector/vector.h"

namespace lockstep::trainer {

std::int64_t optimizer_interval(const comm::MessagePlan& deltas, std::int64_t buffers, std::int64_t step) {
  if (buffers == 0 || !deltas.compresses(step)) return 1;
  return (2 * buffers * deltas.exact_bytes + deltas.compressed_bytes - 1) / deltas.compressed_bytes;
}

DeltaMean::DeltaMean(const SyncContext& site, ReplicaMean& mean)
    : site_(site),
      mean_(mean),
      plan_(comm::plan_message(site.step.replica.store().layout(), site.exchange.compression().options())),
      rejected_(make_array(site.step.replica.device(), Dtype::f32, 1)),
      zero_(make_array(site.step.replica.device(), Dtype::f32, 1)) {}

/// Sends start - parameters, so that residuals have the sign and the unit that they have under other rules.
void DeltaMean::advance(FlatSpan start, FlatSpan base, FlatSpan to, std::int64_t step) {
  Stream& compute = site_.step.compute;
  const FlatSpan delta = mean_.work_space(start.count);
  vector::cast(start, delta, compute);
  vector::axpy(-1, site_.step.replica.store().values(), delta, compute);
  vector::scale(mean_.share(), delta, compute);
  site_.exchange.begin(delta, {.step = step});
  site_.agreement.begin_wait();  // a user's compressor blocks here
  site_.exchange.complete(site_.exchange.buckets().back().last_slot, compute.record());
  site_.agreement.end_wait();
  mean_.receive(site_.step.collectives, [&] { site_.exchange.finish(compute); });
  // Not the step's skip flag: an f16 overflow sets that on one rank, and skips only the local update.
  vector::fill(rejected_.span, 1, compute);
  site_.step.kernels.mix(rejected_.span, zero_.span, 0, site_.agreement.scalars(), compute);
  site_.exchange.compression().accept_unless(static_cast<const std::int32_t*>(rejected_.span.data), compute);
  vector::scale(-1, delta, compute);
  vector::add(base, delta, compute);
  site_.step.kernels.mix(to, delta, 0, site_.agreement.scalars(), compute);
}

void DeltaMean::average_model(FlatSpan start, std::int64_t step) {
  if (!compressed()) {
    mean_.average_model();
    return;
  }
  const FlatSpan values = site_.step.replica.store().values();
  advance(start, start, values, step);
  mean_.average_state();
  site_.step.replica.refresh_working(values, site_.step.compute);
}

std::int64_t DeltaMean::optimizer_steps(std::int64_t step) const {
  return site_.options.sync.period * optimizer_interval(plan_, std::ssize(site_.model.state_buffers()), step);
}

bool DeltaMean::average_optimizer(std::int64_t step) {
  if (optimizer_steps(step) > site_.options.sync.period) comm::log_traffic_cycle(optimizer_steps(step));
  if ((step + 1) % optimizer_steps(step) != 0) return false;
  mean_.average_optimizer();
  return true;
}

std::string DeltaMean::optimizer_text() const {
  const std::int64_t steps = optimizer_steps(plan_.exact_steps);
  if (steps == site_.options.sync.period) return "";
  return "compression: applies to parameter deltas; the optimizer state is averaged uncompressed, every " +
         std::to_string(steps) + " steps";
}

}  // namespace lockstep::trainer
