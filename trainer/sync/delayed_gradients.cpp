#include "trainer/sync/delayed_gradients.h"

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "core/vector/vector.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

DelayedGradients::DelayedGradients(const SyncContext& site, std::int64_t delay, std::int64_t warmup)
    : site_(site), undelayed_(kBulk.make({}, site)), delay_(delay), warmup_(warmup) {}

DelayedGradients::~DelayedGradients() { DelayedGradients::drop(); }

FlatArray DelayedGradients::make_gradients() const {
  return make_array(site_.step.replica.device(), gradients().dtype, gradients().count);
}

void DelayedGradients::drop() {
  for (const Sum& sum : sums_) sum.summed.wait();
  sums_.clear();
}

void DelayedGradients::await(const Event& event) {
  site_.agreement.begin_wait();
  site_.step.compute.wait(event);
  site_.agreement.end_wait();
}

void DelayedGradients::begin(const comm::StepNumbers& numbers) {
  numbers_ = numbers;
  staleness_ = 0;
  if (loaded_) std::ranges::for_each(sums_, [&](Sum& sum) { sum.step += numbers.step; });
  loaded_ = false;
  if (!warms_up()) return;
  drop();  // of a run that had no such steps
  undelayed_->begin(numbers);
}

void DelayedGradients::losses_ready() { warms_up() ? undelayed_->losses_ready() : send_losses(); }

void DelayedGradients::gradients_ready(int slots, const Event& ready) {
  if (warms_up()) undelayed_->gradients_ready(slots, ready);
}

void DelayedGradients::update() {
  if (warms_up()) return undelayed_->update();
  FlatArray free = std::ssize(sums_) < delay_ ? apply_nothing() : apply_oldest();
  send(std::move(free));
}

/// Steps without a delay may have left squares of their first gradients.
void DelayedGradients::decide(FlatSpan gradients) {
  site_.agreement.add_first_squares(gradients.part(0, 0));
  site_.agreement.decide(gradients);
}

FlatArray DelayedGradients::apply_nothing() {
  site_.model.idle(numbers_.step);
  receive_losses(false);
  decide(gradients().part(0, 0));
  return make_gradients();
}

/// Gradients that are older than the delay never come to this: it would take a step that was left out.
void DelayedGradients::check_oldest() {
  staleness_ = numbers_.step - sums_.front().step;
  if (staleness_ <= delay_) return;
  throw Error(Fault::internal,
              "step " + std::to_string(numbers_.step) + " would apply gradients of step " +
                  std::to_string(sums_.front().step) + ", but the staleness bound is " +
                  std::to_string(delay_) + " steps",
              "");
}

FlatArray DelayedGradients::apply_oldest() {
  check_oldest();
  await(sums_.front().summed);
  receive_losses(true);
  Sum oldest = std::move(sums_.front());
  sums_.pop_front();
  decide(oldest.gradients.span);
  site_.model.run(oldest.gradients.span, site_.exchange.stream());
  return std::move(oldest.gradients);
}

/// Begins the sum of this step's gradients.
void DelayedGradients::send(FlatArray place) {
  vector::cast(gradients(), place.span, site_.step.compute);
  site_.exchange.begin(place.span, numbers_);
  site_.exchange.complete(site_.exchange.buckets().back().last_slot, site_.step.compute.record());
  sums_.push_back({numbers_.step, std::move(place), site_.exchange.stream().record()});
}

void DelayedGradients::save(StateWriter& writer) const {
  writer.integer("microbatches", site_.global_microbatches);
  writer.integer("sums", std::ssize(sums_));
  for (std::size_t i = 0; i < sums_.size(); ++i) {
    sums_[i].summed.wait();
    StateWriter slots = writer.scope("sum " + std::to_string(i));
    save_slots(slots, site_.step.replica.store().layout(), sums_[i].gradients.span);
  }
}

DelayedGradients::Saved DelayedGradients::saved_in(const StateReader& reader) const {
  if (!reader.has("sums")) return {};
  const std::int64_t count = reader.integer("sums");
  return {.first = std::max<std::int64_t>(count - delay_, 0),
          .end = count,
          .share = static_cast<float>(site_.global_microbatches) /
                   static_cast<float>(reader.integer("microbatches"))};
}

void DelayedGradients::load(const StateReader& reader) {
  drop();
  const Saved saved = saved_in(reader);
  for (std::int64_t i = saved.first; i < saved.end; ++i) {
    const StateReader slots = reader.scope("sum " + std::to_string(i));
    sums_.push_back({i - saved.end, make_gradients(), {}});
    for (const Slot& slot : site_.step.replica.store().layout().slots()) {
      if (!slots.has(slot.name)) continue;  // it was frozen
      std::vector<float> values = slots.floats(slot.name, slot.shape);
      std::ranges::transform(values, values.begin(), [&](float value) { return value * saved.share; });
      write_slot(slot, sums_.back().gradients.span, values);
    }
  }
  loaded_ = true;
}

}  // namespace lockstep::trainer
