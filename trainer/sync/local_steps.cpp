#include "trainer/sync/local_steps.h"

#include "trainer/sync/delta_mean.h"
#include "trainer/sync/wire_costs.h"

namespace lockstep::trainer {

void LocalSteps::begin(const comm::StepNumbers& numbers) { numbers_ = numbers; }

void LocalSteps::decide(bool agrees) {
  StepReduction& agreement = site_.agreement;
  agreement.begin_wait();  // for nothing: a step's time ends here
  agreement.end_wait();
  agreement.decide(site_.step.replica.store().gradients());
  if (agrees) agreement.agree(site_.exchange.stream(), site_.options.global_microbatches);
}

void LocalSteps::update() {
  StepReduction& agreement = site_.agreement;
  const bool agrees = agrees_in(numbers_.step);
  decide(agrees);
  site_.model.run(site_.step.replica.store().gradients(), agreement.usage(), site_.exchange.stream());
  apart_ = true;
  updated(numbers_);
  if (!agrees) return;
  agreement.begin_wait();
  apart_ = !meet(numbers_);
  agreement.end_wait();
}

void LocalSteps::average_replicas() {
  mean_.average_model();
  mean_.average(site_.model.ema().values());
  mean_.average_state(site_.model.ema().state());
  mean_.average_optimizer();
}

SyncTraits periodic_traits(const SyncRequest& request,
                           const std::function<std::int64_t(const WireCosts&, std::int64_t step)>& exchange) {
  if (request.ranks == 1) return {};
  SyncTraits traits{.payload = SyncTraits::Payload::parameters,
                    .replica_ranks = 1,
                    .capturable = request.period > 1,
                    .transfers = {{.content = SyncTransfer::Content::loss, .period = request.period}}};
  traits.bytes = [period = request.period, ranks = request.ranks, exchange](const WireCosts& wire,
                                                                            std::int64_t step) {
    return (step + 1) % period == 0 ? wire.loss(ranks) + exchange(wire, step) : 0;
  };
  return traits;
}

SyncTraits averaging_traits(const SyncRequest& request, int arrays, bool state) {
  SyncTraits traits =
      periodic_traits(request, [=, period = request.period](const WireCosts& wire, std::int64_t step) {
        std::int64_t bytes = state ? wire.state_mean() : 0;
        for (const comm::Bucket& bucket : wire.buckets()) bytes += wire.exchange(bucket, step);
        const comm::MessagePlan deltas = comm::plan_message(wire.layout(), wire.compression().options());
        if (arrays > 1 && (step + 1) % (period * optimizer_interval(deltas, arrays - 1, step)) == 0)
          bytes += (arrays - 1) * wire.parameter_mean() + wire.update_count_mean();
        return bytes;
      });
  if (!traits.local()) return traits;
  traits.payload = SyncTraits::Payload::deltas;
  using Content = SyncTransfer::Content;
  traits.transfers.push_back({.content = Content::deltas, .period = request.period});
  if (state) traits.transfers.push_back({.content = Content::buffers, .period = request.period});
  if (arrays > 1)
    traits.transfers.push_back(
        {.content = Content::optimizer_state, .period = request.period, .arrays = arrays - 1});
  return traits;
}

}  // namespace lockstep::trainer
