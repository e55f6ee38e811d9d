// Bounded staleness: a rank may run up to `bound` steps ahead of the slowest, so that transient stragglers
// delay nobody. Ho et al., "More Effective Distributed ML via a Stale Synchronous Parallel Parameter Server",
// NeurIPS 2013.
//
// In the paper, a parameter server applies updates as they arrive and keeps the clocks. That needs a
// dedicated rank, or remote atomics, which MPI progresses only while the target calls it, and it is not
// reproducible. Here step t applies the gradients of step t - bound, the oldest that the bound allows. The
// all-reduce is both clock and server, because it completes when the slowest rank reaches that step.
//
// The losses and the stop and save requests are delayed with the gradients, so nothing else blocks a rank,
// and all ranks make the same decision `bound` steps later.
#include <algorithm>
#include <deque>
#include <string>
#include <utility>
#include <vector>

#include "core/vector/vector.h"
#include "trainer/sync/delayed_gradients.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kBoundedStalenessSettings[] = {
    {"bound", SettingType::integer, "2",
     "staleness bound: steps that a rank may run ahead of the slowest, and by which gradients are delayed; "
     "0: same as bulk",
     "[0,16]"},
    {"warmup_steps", SettingType::integer, "100", "number of fully synchronous steps at the start of a run",
     "[0,inf)"},
};

class BoundedStaleness final : public DelayedGradients {
 public:
  BoundedStaleness(const Options& options, const SyncContext& site)
      : DelayedGradients(site, options.integer("bound"), options.integer("warmup_steps")) {}
  ~BoundedStaleness() override { newest_summed_.wait(); }

  [[nodiscard]] std::int64_t reports_age() const noexcept override { return staleness(); }
  [[nodiscard]] std::string text() const override;
  void save(StateWriter& writer) const override;
  void load(const StateReader& reader) override;

 private:
  void send_losses() override;
  void receive_losses(bool applies) override;
  void copy_usage(FlatSpan to) override;
  void drop() override;

  /// Statistics of normalisation layers, usage flags and a StepTail.
  [[nodiscard]] FlatSpan received() const { return site().agreement.statistics(); }
  [[nodiscard]] FlatArray make_losses() const {
    return make_array(site().step.replica.device(), Dtype::f32, received().count);
  }

  std::deque<FlatArray> losses_;  ///< of steps whose gradients are in flight, laid out like received()
  FlatArray spare_;
  Event newest_summed_;
};

std::string BoundedStaleness::text() const {
  return "bounded_staleness: gradients are all-reduced in every step and applied " + std::to_string(delay()) +
         " steps later; a rank may run that many steps ahead of the slowest";
}

void BoundedStaleness::send_losses() {
  if (spare_.span.count == 0) spare_ = make_losses();
  site().agreement.sum_copy(spare_.span, site().exchange.stream());
  newest_summed_ = site().exchange.stream().record();
  losses_.push_back(std::exchange(spare_, {}));
}

void BoundedStaleness::receive_losses(bool applies) {
  Stream& compute = site().step.compute;
  if (applies) {
    vector::cast(losses_.front().span, received(), compute);
    spare_ = std::move(losses_.front());
    losses_.pop_front();
    return;
  }
  await(newest_summed_);
  const FlatSpan newest = losses_.back().span;
  vector::cast(newest, received(), compute);
  vector::fill(newest.part(newest.count - 1, 1), 0, compute);  // requests take effect only once
}

/// On the exchange stream, so that the compute stream does not wait for this step's all-reduce.
void BoundedStaleness::copy_usage(FlatSpan to) {
  Stream& communication = site().exchange.stream();
  communication.wait(site().step.compute.record());  // the update reads the previous contents
  vector::cast(site().agreement.usage_in(losses_.back().span), to, communication);
}

void BoundedStaleness::drop() {
  DelayedGradients::drop();
  newest_summed_.wait();
  losses_.clear();
}

/// Omits the requests, which include the one for this checkpoint. The base class saves the usage flags.
void BoundedStaleness::save(StateWriter& writer) const {
  DelayedGradients::save(writer);
  for (std::size_t i = 0; i < losses_.size(); ++i) {
    std::vector<float> values(static_cast<std::size_t>(received().count));
    copy_to_host(losses_[i].span, values.data());
    const auto tail = values.end() - kTailElements;
    values.erase(tail - site().agreement.usage().count, tail);
    values.pop_back();
    writer.floats("losses " + std::to_string(i), {static_cast<std::int64_t>(values.size())}, values);
  }
}

void BoundedStaleness::load(const StateReader& reader) {
  DelayedGradients::load(reader);
  const Saved saved = saved_in(reader);
  const std::int64_t flags = site().agreement.usage().count;
  for (std::int64_t i = saved.first; i < saved.end; ++i) {
    std::vector<float> values = reader.floats("losses " + std::to_string(i), {received().count - flags - 1});
    std::ranges::transform(values, values.begin(), [&](float value) { return value * saved.share; });
    values.push_back(0);
    values.insert(values.end() - kTailElements, static_cast<std::size_t>(flags), 0.0f);
    copy_from_host(values.data(), losses_.emplace_back(make_losses()).span);
  }
}

SyncTraits describe_bounded_staleness(const SyncRequest& request) {
  const std::int64_t bound = request.settings.integer("bound");
  if (bound == 0) return {};
  return {.delay = bound,
          .lead = bound,
          .warmup_steps = request.settings.integer("warmup_steps"),
          .capturable = false,
          .transfers = {{.hidden_steps = 1}}};
}

}  // namespace

const SyncRegistry::Row kBoundedStaleness{"bounded_staleness",
                                          "stale synchronous parallel (SSP): ranks may run a bounded number "
                                          "of steps ahead of the slowest, using stale gradients",
                                          kBoundedStalenessSettings,
                                          make_rule<BoundedStaleness>,
                                          nullptr,
                                          {.describe = describe_bounded_staleness, .is_periodic = false}};

}  // namespace lockstep::trainer
