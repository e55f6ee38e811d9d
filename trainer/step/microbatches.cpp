#include "trainer/step/microbatches.h"

#include <algorithm>
#include <chrono>
#include <limits>

#include "core/device/recording.h"
#include "core/error.h"
#include "core/vector/vector.h"

namespace lockstep::trainer {

Microbatches::Microbatches(const StepContext& site, StepReduction& agreement, LocalNorm* own_norm,
                           LabelCounts* labels, const StepOptions& options)
    : site_(site),
      agreement_(agreement),
      own_norm_(own_norm),
      labels_(labels),
      options_(options),
      leads_replica_(site.collectives.rank() ==
                     (options.sync.traits.local()
                          ? options.sync.traits.replica_of(site.collectives.rank()).front()
                          : 0)) {
  const std::vector<models::Head>& heads = site.replica.spec().heads;
  if (options.mask.host != nullptr ||
      std::ranges::any_of(heads, [](const models::Head& head) { return head.weight != 1; })) {
    weights_ = allocate(site.replica.device(), heads.size() * sizeof(LossWeight));
    for (std::size_t head = 0; head < heads.size(); ++head) head_scales_.push_back(&weights()[head].gradient);
  }
  if (options.reproducible) {
    const int microbatches = static_cast<int>(options.microbatches);
    gradient_tree_ = std::make_unique<comm::TreeAccumulator>(site.replica.store().gradients(), microbatches);
    statistics_tree_ = std::make_unique<comm::TreeAccumulator>(agreement.statistics(), microbatches);
  }
  if (can_record(site.replica.device())) position_ = make_array(site.replica.device(), Dtype::i64, 1);
}

void Microbatches::feed(data::Loader& loader, std::int64_t step, FlatSpan ema) {
  // Fed arrays stay valid for two further reads: the third must wait for the first to be consumed.
  while (feeds_.size() >= 2) {
    feeds_.front().wait();
    feeds_.pop_front();
  }
  const auto asked = std::chrono::steady_clock::now();
  const Microbatch& batch = loader.next();
  if (site_.trace != nullptr)
    site_.trace->add("host", "wait for data", asked, std::chrono::steady_clock::now());
  {
    const Trace::Span span(site_.trace, "compute", "feed", site_.compute);
    models::Module& module = site_.replica.module();
    if (ema.count == 0)
      module.feed(batch, site_.compute);
    else
      module.feed_with_teacher(batch, site_.replica.pass(models::Mode::train, ema), step, site_.compute);
    feeds_.push_back(site_.compute.record());
  }
  first_position_ = batch.first_position;
  rows_ = batch.rows;
  if (position_.span.count > 0) {
    site_.kernels.set_position(static_cast<std::int64_t*>(position_.span.data), first_position_,
                               site_.compute);
  }
}

void Microbatches::weigh(std::span<const LossWeight> of_labels) {
  for (std::size_t head = 0; head < head_scales_.size(); ++head) {
    const LossWeight share = of_labels.empty() ? LossWeight{} : of_labels[head];
    const float weight = site_.replica.spec().heads[head].weight;
    site_.kernels.set_weight(weights() + head, {weight * share.gradient, weight * share.reported},
                             agreement_.scalars(), site_.compute);
  }
}

void Microbatches::weigh_after_forward(std::int64_t step, std::int64_t j) {
  agreement_.begin_wait();
  const auto [own, earlier] = labels_->after_forward(step, j);
  agreement_.end_wait();
  weigh({&own, 1});
  const FlatSpan statistics = agreement_.statistics();
  if (earlier.gradient != 1)
    vector::scale(earlier.gradient, site_.replica.store().gradients(), site_.compute);
  if (earlier.reported != 1)
    vector::scale(earlier.reported, statistics.part(statistics.count - kTailElements, 1), site_.compute);
}

void Microbatches::add_losses(float* sum) {
  const bool weighted = !head_scales_.empty();
  const std::vector<models::Head>& heads = site_.replica.spec().heads;
  for (std::size_t head = 0; head < heads.size(); ++head) {
    if (heads[head].weight == 0) continue;
    site_.replica.module().add_loss(head, weighted ? &weights()[head].loss : sum, site_.compute);
    if (weighted) site_.kernels.add_weighted(sum, weights() + head, site_.compute);
  }
}

std::int64_t Microbatches::recording_key(std::int64_t j) const {
  if (gradient_tree_) return j;
  return (j == 0 ? 1 : 0) + (is_last(j) ? 2 : 0);
}

models::Pass Microbatches::pass_of(std::int64_t j, FlatSpan statistics) {
  models::Pass pass = site_.replica.pass(models::Mode::train,
                                         predicted_.count > 0 ? predicted_ : site_.replica.store().values());
  if (gradient_tree_) pass.gradients = gradient_tree_->target(static_cast<int>(j));
  pass.statistics = statistics.part(0, pass.state.count);
  pass.used = agreement_.usage_in(statistics);
  pass.leading = j == 0 && leads_replica_;
  pass.accumulate = !gradient_tree_ && j > 0;
  pass.trace = site_.trace;
  pass.first_sample = first_position_;
  pass.rows = rows_;
  if (position_.span.count > 0) pass.first_sample_at = static_cast<const std::int64_t*>(position_.span.data);
  if (options_.rule.scaling.dynamic) pass.loss_scale = &agreement_.scalars()->loss_scale;
  pass.head_scales = head_scales_;
  return pass;
}

void Microbatches::run(std::int64_t j, const StepOpening& opening, Synchroniser& synchroniser) {
  models::Module& model = site_.replica.module();
  const int index = static_cast<int>(j);
  const FlatSpan statistics = statistics_tree_ ? statistics_tree_->target(index) : agreement_.statistics();
  if (j == 0) predicted_ = synchroniser.predicted_weights(opening.step);
  const models::Pass pass = pass_of(j, statistics);
  const auto end_phase = [&](StepPhase ended) {
    site_.kernels.end_phase(agreement_.scalars(), ended, site_.compute);
  };
  end_phase(StepPhase::none);
  if (is_last(j)) synchroniser.begin({.step = opening.step, .rate = opening.rate, .scale = opening.mean});
  if (!pass.accumulate) agreement_.begin_losses(statistics, j == 0);
  model.forward(pass, site_.compute);
  if (labels_ != nullptr && labels_->late()) weigh_after_forward(opening.step, j);
  add_losses(StepReduction::loss_in(statistics));
  end_phase(StepPhase::forward);
  const auto statistics_ready = [&] {
    if (statistics_tree_) statistics_tree_->complete(index, statistics.count, site_.compute);
    if (is_last(j)) synchroniser.losses_ready();
  };
  if (pass.used.count == 0) statistics_ready();
  const auto all = static_cast<int>(site_.replica.store().layout().slots().size());
  int reported = 0;
  const models::ReadyHook ready = [&](int complete) {
    if (complete > all)
      throw Error(Fault::internal, "backward reported more gradients than there are trainable parameters");
    if (complete <= reported) return;
    reported = complete;
    gradients_ready(j, complete, synchroniser);
  };
  model.backward(pass, ready, site_.compute);
  ready(all);
  // After all buckets, because ranks that use different parameters start them at different times.
  if (pass.used.count > 0) {
    if (model.failure())  // loss scaling would take a NaN in the gradients alone for an overflow
      vector::fill(statistics.part(statistics.count - kTailElements, 1),
                   std::numeric_limits<float>::quiet_NaN(), site_.compute);
    statistics_ready();
  }
  end_phase(StepPhase::backward);
  if (!is_last(j)) return;
  synchroniser.update();
  end_phase(StepPhase::update);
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
