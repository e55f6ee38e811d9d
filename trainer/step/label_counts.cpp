#include "trainer/step/label_counts.h"

#include <span>

#include "core/device/event_state.h"

namespace lockstep::trainer {
namespace {

float label_weight(double own, double total, std::int64_t microbatches) {
  return own == 0 ? 0 : static_cast<float>(own * static_cast<double>(microbatches) / total);
}

}  // namespace

LabelCounts::LabelCounts(const StepContext& site, const StepOptions& options, const Synchroniser& rule)
    : site_(site), options_(options), rule_(rule), stream_(make_stream(Device{}, {.name = "label counts"})) {
  const SyncTraits& traits = options.sync.traits;
  if (traits.replica_ranks > 1)
    group_ = options.mask.host->among(traits.replica_of(options.mask.host->rank()));
}

bool LabelCounts::reports_globally(std::int64_t step) const {
  return options_.sync.traits.local() && !options_.sync.traits.asynchronous && rule_.agrees_in(step);
}

void LabelCounts::start(std::int64_t step, data::Loader& loader) {
  std::int64_t ahead = 0;
  for (const Count& earlier : pending_) ahead += earlier.microbatches;
  Count& count = pending_.emplace_back();
  count.step = step;
  count.microbatches = expected_.empty() ? options_.microbatches : expected_.at(pending_.size() - 1);
  count.replica.resize(site_.replica.spec().heads.size());
  for (std::int64_t j = 0; j < count.microbatches; ++j) {
    const Microbatch* batch = loader.peek(ahead + j);
    for (std::size_t head = 0; head < count.replica.size(); ++head)
      count.replica[head] += count.own.emplace_back(batch == nullptr ? 0 : labels_of(head, *batch));
  }
  all_reduce(count);
}

double LabelCounts::labels_of(std::size_t head, const Microbatch& batch) const {
  models::Module& model = site_.replica.module();
  if (!model.spec().counts_in_forward) return model.loss_denominator(head, batch);
  models::Pass pass = site_.replica.pass(models::Mode::train, site_.replica.store().values());
  pass.first_sample = batch.first_position;
  pass.count_only = true;
  model.feed(batch, site_.compute);
  model.forward(pass, site_.compute);
  return model.counted();
}

void LabelCounts::all_reduce(Count& count) {
  count.global = count.replica;
  comm::Collectives* replica = options_.sync.traits.local() ? group_.get() : options_.mask.host;
  if (replica != nullptr) replica->sum(flat(std::span(count.replica)), *stream_);
  if (reports_globally(count.step)) options_.mask.host->sum(flat(std::span(count.global)), *stream_);
  count.reduced = stream_->record();
}

std::vector<LossWeight> LabelCounts::weights(std::int64_t step, data::Loader& loader,
                                             StepReduction& reduction) {
  if (!pending_.empty() && pending_.front().step != step) {  // steps are repeated after a skipped one
    stream_->synchronize();
    pending_.clear();
  }
  while (std::ssize(pending_) <= options_.sync.traits.lead) start(step + std::ssize(pending_), loader);
  const Count& count = pending_.front();
  reduction.begin_wait();
  count.reduced.wait();
  reduction.end_wait();
  if (count.reduced.state()->failure()) stream_->synchronize();
  std::vector<LossWeight> weights;
  weights.reserve(count.own.size());
  for (const double own : count.own)
    weights.push_back(weight_of(own, count, weights.size() % count.replica.size()));
  pending_.pop_front();
  return weights;
}

LossWeight LabelCounts::weight_of(double own, const Count& count, std::size_t head) const {
  const float gradient = label_weight(own, count.replica[head], rule_.averaged_microbatches());
  return {gradient, reports_globally(count.step)
                        ? label_weight(own, count.global[head], options_.global_microbatches)
                        : gradient};
}

bool LabelCounts::late() const noexcept {
  return site_.replica.spec().counts_in_forward && !options_.reproducible && options_.sync.traits.lead == 0;
}

LabelCounts::LateWeight LabelCounts::after_forward(std::int64_t step, std::int64_t j) {
  const double own = site_.replica.module().counted();
  if (j == 0) unit_ = total_ = 0;
  if (unit_ == 0) unit_ = own;
  total_ += own;
  if (j + 1 < options_.microbatches) return {{label_weight(own, unit_, 1), label_weight(own, unit_, 1)}};
  Count count{.step = step, .replica = {total_}};
  all_reduce(count);
  stream_->synchronize();
  return {weight_of(own, count, 0), j == 0 ? LossWeight{} : weight_of(unit_, count, 0)};
}

}  // namespace lockstep::trainer
