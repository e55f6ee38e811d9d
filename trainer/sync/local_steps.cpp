#include "trainer/sync/local_steps.h"

namespace lockstep::trainer {

void LocalSteps::begin(const comm::StepNumbers& numbers) { numbers_ = numbers; }

void LocalSteps::decide(bool agrees) {
  StepReduction& agreement = site_.agreement;
  agreement.begin_wait();  // an empty wait marks the end of the step's time
  agreement.end_wait();
  agreement.decide(site_.step.replica.store().gradients());
  if (agrees) agreement.agree(site_.exchange.stream(), site_.options.global_microbatches);
}

void LocalSteps::update() {
  StepReduction& agreement = site_.agreement;
  const bool agrees = agrees_in(numbers_.step);
  decide(agrees);
  site_.model.exclusively([&] {
    site_.model.run(site_.step.replica.store().gradients(), agreement.usage(), site_.exchange.stream());
    apart_ = true;
    updated(numbers_);
    if (!agrees) return;
    agreement.begin_wait();
    apart_ = !meet(numbers_) || site_.model.has_opaque_state();
    agreement.end_wait();
  });
}

void LocalSteps::average_replicas() {
  mean_.average_model();
  mean_.average(site_.model.ema().values());
  mean_.average_state(site_.model.ema().state());
  mean_.average_optimizer();
}

SyncTraits periodic_traits(const SyncRequest& request) {
  if (request.ranks == 1) return {};
  return {.payload = SyncTraits::Payload::parameters,
          .replica_ranks = 1,
          .capturable = request.period > 1,
          .transfers = {{.content = SyncTransfer::Content::loss, .period = request.period}}};
}

SyncTraits averaging_traits(const SyncRequest& request, int arrays, bool state) {
  SyncTraits traits = periodic_traits(request);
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
