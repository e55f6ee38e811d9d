#include "trainer/step/step_reduction.h"

#include <utility>

#include "core/vector/vector.h"

namespace lockstep::trainer {

namespace {

StepTail* tail_of(FlatSpan statistics) noexcept {
  return reinterpret_cast<StepTail*>(statistics.at(statistics.count - kTailElements));
}

}  // namespace

StepReduction::StepReduction(const StepContext& site, const StepRule& rule)
    : site_(site),
      rule_(rule),
      statistics_(make_array(site.replica.device(), Dtype::f32,
                             site.replica.spec().statistics_count() + kTailElements)),
      scalars_(make_array(site.replica.device(), Dtype::u8, sizeof(StepScalars))),
      squares_(make_array(site.replica.device(), Dtype::f64, 2)),
      receipt_(site, scalars()) {
  StepScalars start;
  if (rule_.scaling.dynamic) start.loss_scale = rule_.scaling.first;
  copy_from_host(&start, scalars_.span);
}

FlatSpan StepReduction::usage_in(FlatSpan statistics) const {
  const std::int64_t first = site_.replica.store().state().count;
  return statistics.part(first, statistics.count - kTailElements - first);
}

void StepReduction::open(const StepOpening& opening, std::function<bool()> asks_late) {
  asks_late_ = std::move(asks_late);
  site_.kernels.open(scalars(), opening, site_.compute);
}

void StepReduction::begin_losses(FlatSpan statistics, bool first) {
  site_.kernels.begin_tail(tail_of(statistics), scalars(), first, site_.compute);
}

float* StepReduction::loss_in(FlatSpan statistics) noexcept { return &tail_of(statistics)->loss; }

void StepReduction::sum(Stream& stream, FlatSpan nonfinite, comm::Collectives* among) {
  stream.wait(site_.compute.record());
  if (nonfinite.count > 0)
    site_.kernels.poison(tail_of(statistics_.span), static_cast<const std::int64_t*>(nonfinite.data), stream);
  add_up(statistics_.span, stream, among != nullptr ? *among : site_.collectives);
}

void StepReduction::sum_copy(FlatSpan copy, Stream& stream) {
  vector::cast(statistics_.span, copy, site_.compute);
  stream.wait(site_.compute.record());
  add_up(copy, stream, site_.collectives);
}

void StepReduction::add_up(FlatSpan statistics, Stream& stream, comm::Collectives& among) {
  ask(statistics, stream);
  const Trace::Span span(site_.trace, "communication", "statistics and loss", stream,
                         static_cast<std::int64_t>(statistics.bytes()));
  among.sum(statistics, stream);
}

void StepReduction::ask(FlatSpan statistics, Stream& stream) {
  if (!asks_late_) return;
  stream.host([tail = tail_of(statistics), ask = std::exchange(asks_late_, nullptr)] {
    if (ask()) tail->asked += kAskStop;
  });
}

void StepReduction::agree(Stream& stream, std::int64_t microbatches, comm::Collectives* across) {
  const FlatSpan sums = statistics_.span.part(statistics_.span.count - kTailElements, kTailElements);
  StepTail* tail = tail_of(statistics_.span);
  begin_wait();
  stream.wait(site_.compute.record());
  site_.kernels.report(tail, scalars(), stream);
  ask(statistics_.span, stream);
  const Trace::Span span(site_.trace, "communication", "loss", stream,
                         static_cast<std::int64_t>(sums.bytes()));
  (across != nullptr ? *across : site_.collectives).sum(sums, stream);
  site_.compute.wait(stream.record());
  end_wait();
  site_.kernels.agree(scalars(), tail, 1.0f / static_cast<float>(microbatches), site_.compute);
}

void StepReduction::begin_wait() { site_.kernels.begin_wait(scalars(), site_.compute); }
void StepReduction::end_wait() { site_.kernels.end_wait(scalars(), site_.compute); }

void StepReduction::await(const Event& event) {
  begin_wait();
  site_.compute.wait(event);
  end_wait();
}

void StepReduction::add_first_squares(FlatSpan gradients) {
  vector::sum_of_squares(gradients, squares_.span.part(0, 1), site_.compute);
}

void StepReduction::add_shard_squares(FlatSpan gradients, std::span<const StateRange> shard,
                                      comm::Collectives& among, Stream& stream) {
  const FlatSpan total = squares_.span.part(0, 1), term = squares_.span.part(1, 1);
  vector::fill(total, 0, stream);
  for (const StateRange& range : shard) {
    vector::sum_of_squares(gradients.part(range.first, range.count), term, stream);
    vector::add(term, total, stream);
  }
  among.sum(total, stream);
}

void StepReduction::confirm(Stream& stream, comm::Collectives* among) {
  if (receipt_.request(among != nullptr ? *among : site_.collectives, stream)) confirmed_ = stream.record();
}

void StepReduction::decide(FlatSpan gradients) {
  vector::sum_of_squares(gradients, squares_.span.part(1, 1), site_.compute);
  if (confirmed_.state()) await(std::exchange(confirmed_, {}));
  site_.kernels.finish(scalars(), static_cast<const double*>(squares_.span.data), tail_of(statistics_.span),
                       receipt_.confirmation(), rule_, site_.compute);
}

void StepReduction::read(StepScalars* host) { site_.kernels.read(scalars(), host, site_.compute); }

void StepReduction::acknowledge() {
  site_.kernels.acknowledge(scalars(), site_.compute);
  site_.compute.synchronize();
}

void StepReduction::save(StateWriter& writer) const {
  if (!rule_.scaling.dynamic) return;
  StepScalars now;
  copy_to_host(scalars_.span, &now);
  StateWriter scaling = writer.scope("loss_scaling");
  scaling.real("scale", static_cast<double>(now.loss_scale));
  scaling.integer("good_steps", now.good_steps);
}

void StepReduction::load(const StateReader& reader) {
  const StateReader scaling = reader.scope("loss_scaling");
  if (!rule_.scaling.dynamic || !scaling.any()) return;
  StepScalars now;
  now.loss_scale = static_cast<float>(scaling.real("scale"));
  now.good_steps = static_cast<std::int32_t>(scaling.integer("good_steps"));
  copy_from_host(&now, scalars_.span);
}

}  // namespace lockstep::trainer
