#include "trainer/sync/weight_prediction.h"

#include <algorithm>
#include <utility>

#include "comm/compress/compression.h"
#include "core/device/memory_report.h"
#include "core/vector/vector.h"

namespace lockstep::trainer {

namespace {

std::string obstacle_to_own_gradient(const SyncContext& site) {
  if (site.model.has_opaque_state()) return "the model's own optimizer cannot try an update";
  if (site.model.sharded()) return "a rank holds only a shard of the optimizer";
  if (site.options.reproducible) return "reproducible mode must not depend on the number of ranks";
  if (site.exchange.compression().momentum() != comm::MomentumKind::none)
    return "the compressor applies the momentum";
  return "";
}

std::string estimate_scope(std::int64_t age) { return "estimate " + std::to_string(age); }

}  // namespace

WeightPrediction::WeightPrediction(const SyncContext& site, std::int64_t delay)
    : site_(site),
      delay_(delay),
      obstacle_(obstacle_to_own_gradient(site)),
      own_(site.step, {.clip_norm = site.options.rule.clip_norm}) {}

std::string WeightPrediction::text() const {
  if (uses_own_gradient())
    return "each rank computes them at weights that it predicts from its own gradient, so the result depends "
           "on the number of ranks";
  return "they are computed at weights that are predicted from the last update, which is less accurate than "
         "from a rank's own gradient, because " +
         obstacle_;
}

FlatArray WeightPrediction::make_weights() const {
  return make_array_for(MemoryPurpose::weights, site_.step.replica.device(), Dtype::f32,
                        true_weights().count);
}

void WeightPrediction::before_update() {
  if (weights_.span.count == 0) weights_ = make_weights();
  if (uses_own_gradient())
    vector::cast(site_.agreement.usage(), own_.usage(), site_.step.compute);
  else
    vector::cast(true_weights(), weights_.span, site_.step.compute);
}

void WeightPrediction::after_update(const comm::StepNumbers& numbers) {
  Stream& compute = site_.step.compute;
  const Trace::Span span(site_.step.trace, "compute", "predict weights", compute);
  if (uses_own_gradient()) {
    add_own_update(numbers);
  } else {  // x + (x - the previous x)
    vector::scale(-1, weights_.span, compute);
    vector::axpy(2, true_weights(), weights_.span, compute);
  }
  if (delay_ > 1) add_earlier_estimates();
  is_valid_ = true;
}

/// The gradient is clipped by its own norm. If that is not finite, the estimate is zero.
void WeightPrediction::add_own_update(const comm::StepNumbers& numbers) {
  const StepContext& step = site_.step;
  step.kernels.acknowledge(own_.scalars(), step.compute);
  own_.open({.step = numbers.step + 1,
             .rate = numbers.rate,
             .mean = 1.0f / static_cast<float>(std::max<std::int64_t>(site_.options.microbatches, 1)),
             .idle_steps = site_.model.idle_steps()},
            nullptr);
  own_.decide(step.replica.store().gradients());
  vector::cast(true_weights(), weights_.span, step.compute);
  site_.model.preview(weights_.span, own_.scalars(), own_.usage());
}

void WeightPrediction::add_earlier_estimates() {
  Stream& compute = site_.step.compute;
  const bool is_full = std::ssize(estimates_) == delay_;
  FlatArray newest = is_full ? std::move(estimates_.front()) : make_weights();
  if (is_full) estimates_.pop_front();
  vector::cast(weights_.span, newest.span, compute);
  vector::axpy(-1, true_weights(), newest.span, compute);
  for (const FlatArray& estimate : estimates_) vector::add(estimate.span, weights_.span, compute);
  estimates_.push_back(std::move(newest));
}

void WeightPrediction::drop() {
  if (!std::exchange(is_valid_, false)) return;
  site_.step.replica.refresh_working(true_weights(), site_.step.compute);
  for (const FlatArray& estimate : estimates_) vector::fill(estimate.span, 0, site_.step.compute);
}

/// The oldest of `delay_` estimates is not used again.
void WeightPrediction::save(const StateWriter& writer) const {
  if (!is_valid_) return;
  const SlotLayout& layout = site_.step.replica.store().layout();
  StateWriter weights = writer.scope("weights");
  save_slots(weights, layout, weights_.span);
  for (std::int64_t age = 1; age < delay_ && age <= std::ssize(estimates_); ++age) {
    StateWriter estimate = writer.scope(estimate_scope(age));
    save_slots(estimate, layout, (estimates_.end() - age)->span);
  }
}

void WeightPrediction::load(const StateReader& reader) {
  if (!reader.any()) return;
  const SlotLayout& layout = site_.step.replica.store().layout();
  weights_ = make_weights();
  vector::cast(true_weights(), weights_.span, site_.step.compute);  // for parameters that were frozen
  site_.step.compute.synchronize();
  load_saved_slots(reader.scope("weights"), layout, weights_.span);
  estimates_.clear();
  for (std::int64_t age = 1; age < delay_ && reader.scope(estimate_scope(age)).any(); ++age)
    load_saved_slots(reader.scope(estimate_scope(age)), layout,
                     estimates_.emplace_front(make_weights()).span);
  is_valid_ = true;
}

}  // namespace lockstep::trainer
