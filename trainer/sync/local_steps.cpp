#include "trainer/sync/local_steps.h"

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
                           const std::function<std::int64_t(const WireCosts&)>& exchange) {
  if (request.ranks == 1) return {};
  SyncTraits traits{.payload = SyncTraits::Payload::parameters,
                    .replica_ranks = 1,
                    .capturable = request.period > 1,
                    .rhythm = std::nullopt};
  traits.bytes = [period = request.period, ranks = request.ranks, exchange](const WireCosts& wire,
                                                                            std::int64_t step) {
    return (step + 1) % period == 0 ? wire.loss(ranks) + exchange(wire) : 0;
  };
  return traits;
}

SyncTraits averaging_traits(const SyncRequest& request, int arrays, bool state) {
  SyncTraits traits = periodic_traits(request, [=](const WireCosts& wire) {
    return arrays * wire.parameter_mean() + (state ? wire.state_mean() : 0) +
           (arrays > 1 ? wire.update_count_mean() : 0);
  });
  if (traits.local())
    traits.rhythm = {.with_backward = false, .period = request.period, .arrays = static_cast<double>(arrays)};
  return traits;
}

}  // namespace lockstep::trainer
