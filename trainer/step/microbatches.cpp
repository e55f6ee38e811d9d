#include "trainer/step/microbatches.h"

#include <chrono>

#include "core/device/recording.h"
#include "trainer/step/feed.h"

namespace lockstep::trainer {

Microbatches::Microbatches(const StepContext& site, StepReduction& agreement, LocalNorm* own_norm,
                           const StepOptions& options)
    : site_(site), agreement_(agreement), own_norm_(own_norm), options_(options) {
  if (options.mask.host != nullptr) weight_ = allocate(site.replica.device(), sizeof(LossWeight));
  if (options.reproducible) {
    const int microbatches = static_cast<int>(options.microbatches);
    gradient_tree_ = std::make_unique<comm::TreeAccumulator>(site.replica.store().gradients(), microbatches);
    statistics_tree_ = std::make_unique<comm::TreeAccumulator>(agreement.statistics(), microbatches);
  }
  if (can_record(site.replica.device())) position_ = make_array(site.replica.device(), Dtype::i64, 1);
}

void Microbatches::feed(data::Loader& loader) {
  // Fed arrays stay valid for two further reads: the third must wait for the first to be consumed.
  while (feeds_.size() >= 2) {
    feeds_.front().wait();
    feeds_.pop_front();
  }
  const auto asked = std::chrono::steady_clock::now();
  const data::Microbatch& batch = loader.next();
  if (site_.trace != nullptr)
    site_.trace->add("host", "wait for data", asked, std::chrono::steady_clock::now());
  {
    const Trace::Span span(site_.trace, "compute", "feed", site_.compute);
    trainer::feed(site_.replica.executor(), batch, site_.compute);
    feeds_.push_back(site_.compute.record());
  }
  first_position_ = batch.first_position;
  if (position_.span.count > 0) {
    site_.kernels.set_position(static_cast<std::int64_t*>(position_.span.data), first_position_,
                               site_.compute);
  }
}

void Microbatches::weigh(const LossWeight& weight) {
  site_.kernels.set_weight(this->weight(), weight, agreement_.scalars(), site_.compute);
}

std::int64_t Microbatches::recording_key(std::int64_t j) const {
  if (gradient_tree_) return j;
  return (j == 0 ? 1 : 0) + (is_last(j) ? 2 : 0);
}

models::Pass Microbatches::pass_of(std::int64_t j, FlatSpan statistics) {
  models::Pass pass = site_.replica.pass(models::Mode::train, site_.replica.store().values());
  if (gradient_tree_) pass.gradients = gradient_tree_->target(static_cast<int>(j));
  pass.statistics = statistics.part(0, statistics.count - kTailElements);
  pass.accumulate = !gradient_tree_ && j > 0;
  pass.trace = site_.trace;
  pass.first_sample = first_position_;
  if (position_.span.count > 0) pass.first_sample_at = static_cast<const std::int64_t*>(position_.span.data);
  if (options_.rule.scaling.dynamic) pass.loss_scale = &agreement_.scalars()->loss_scale;
  if (weight() != nullptr) pass.loss_scale = &weight()->gradient;
  return pass;
}

void Microbatches::run(std::int64_t j, const StepOpening& opening, Synchroniser& synchroniser) {
  models::Executor& executor = site_.replica.executor();
  const int index = static_cast<int>(j);
  const FlatSpan statistics = statistics_tree_ ? statistics_tree_->target(index) : agreement_.statistics();
  const models::Pass pass = pass_of(j, statistics);
  if (is_last(j)) synchroniser.begin({.step = opening.step, .rate = opening.rate, .scale = opening.mean});
  if (!pass.accumulate) agreement_.begin_losses(statistics, j == 0);
  executor.forward(pass, site_.compute);
  float* const loss = StepReduction::loss_in(statistics);
  executor.add_loss(weight() == nullptr ? loss : &weight()->loss, site_.compute);
  if (weight() != nullptr) site_.kernels.add_weighted(loss, weight(), site_.compute);
  if (statistics_tree_) statistics_tree_->complete(index, statistics.count, site_.compute);
  if (is_last(j)) synchroniser.losses_ready();
  executor.backward(
      pass, [&](int complete) { gradients_ready(j, complete, synchroniser); }, site_.compute);
  if (is_last(j)) synchroniser.update();
}

void Microbatches::gradients_ready(std::int64_t j, int complete, Synchroniser& synchroniser) {
  const auto slots = site_.replica.store().layout().slots();
  const int microbatch = static_cast<int>(j);
  const bool whole = complete == std::ssize(slots);
  const FlatSpan gradients =
      gradient_tree_ ? gradient_tree_->target(microbatch) : site_.replica.store().gradients();
  const bool measured = own_norm_ != nullptr && j == 0;
  const std::int64_t elements = whole ? gradients.count : slots[static_cast<std::size_t>(complete)].offset;
  if (measured) own_norm_->add(gradients, elements, whole);
  if (gradient_tree_) gradient_tree_->complete(microbatch, elements, site_.compute);
  if (!is_last(j) || !(options_.overlap || whole)) return;
  if (options_.rule.scaling.unscale_early) {
    site_.kernels.unscale(gradients.part(unscaled_, elements - unscaled_), agreement_.scalars(),
                          site_.compute);
    unscaled_ = whole ? 0 : elements;
  }
  synchroniser.gradients_ready(complete, site_.compute.record());
}

}  // namespace lockstep::trainer
