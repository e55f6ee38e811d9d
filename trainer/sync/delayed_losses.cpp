#include "trainer/sync/delayed_losses.h"

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "core/vector/vector.h"

namespace lockstep::trainer {

DelayedLosses::Losses& DelayedLosses::append() {
  if (std::ssize(history_) <= delay_)
    return history_.emplace_back(
        Losses{.values = make_array(site_.step.replica.device(), Dtype::f32, received().count),
               .receipt = Receipt(site_.step, site_.agreement.scalars())});
  history_.push_back(std::move(history_.front()));
  history_.pop_front();
  return history_.back();
}

void DelayedLosses::send() {
  Losses& losses = append();
  Stream& stream = site_.exchange.stream();
  site_.agreement.sum_copy(losses.values.span, stream);
  // If the losses are as late as the gradients, the receipt of those covers them.
  if (site_.options.sync.traits.lead == 0) losses.receipt.request(site_.step.collectives, stream);
  losses.summed = stream.record();
}

std::int64_t DelayedLosses::receive(std::int64_t lag) {
  Stream& compute = site_.step.compute;
  const std::int64_t age = std::ssize(history_) > lag ? lag : 0;
  const Losses& losses = *(history_.end() - 1 - age);
  site_.agreement.await(losses.summed);
  losses.receipt.check(&site_.agreement.scalars()->skip, compute);
  vector::cast(losses.values.span, received(), compute);
  if (age < lag) vector::fill(received().part(received().count - 1, 1), 0, compute);  // requests count once
  return age;
}

void DelayedLosses::copy_usage(FlatSpan to) {
  Stream& communication = site_.exchange.stream();
  communication.wait(site_.step.compute.record());  // the update reads the previous contents
  vector::cast(site_.agreement.usage_in(history_.back().values.span), to, communication);
}

void DelayedLosses::drop() {
  for (const Losses& losses : history_) losses.summed.wait();
  history_.clear();
}

/// Omits the usage flags, which are saved with the gradients, and the requests, which include the one for
/// this checkpoint.
void DelayedLosses::save(StateWriter& writer, std::int64_t lag, std::int64_t sums) const {
  for (std::int64_t age = 1; age <= std::min({lag, sums, std::ssize(history_)}); ++age) {
    std::vector<float> values(static_cast<std::size_t>(received().count));
    copy_to_host((history_.end() - age)->values.span, values.data());
    const auto tail = values.end() - kTailElements;
    values.erase(tail - site_.agreement.usage().count, tail);
    values.pop_back();
    writer.floats("losses " + std::to_string(sums - age), {std::ssize(values)}, values);
  }
}

void DelayedLosses::load(const StateReader& reader, std::int64_t first, std::int64_t end, float share) {
  const std::int64_t flags = site_.agreement.usage().count;
  for (std::int64_t i = first; i < end; ++i) {
    const std::string key = "losses " + std::to_string(i);
    if (!reader.has(key)) continue;
    std::vector<float> values = reader.floats(key, {received().count - flags - 1});
    std::ranges::transform(values, values.begin(), [share](float value) { return value * share; });
    values.push_back(0);
    values.insert(values.end() - kTailElements, static_cast<std::size_t>(flags), 0.0f);
    copy_from_host(values.data(), append().values.span);
  }
}

}  // namespace lockstep::trainer
