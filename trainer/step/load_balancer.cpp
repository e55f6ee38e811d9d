#include "trainer/step/load_balancer.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <iterator>
#include <numeric>
#include <span>
#include <utility>

namespace lockstep::trainer {
namespace {

/// A warm-up step, three timed steps, and one in flight.
constexpr std::int64_t kStepsBeforeFirstRound = 5;
constexpr std::int64_t kShortestRoundSteps = 4, kLongestRoundSteps = 256;
/// Between rounds while the split is stable. A round of up to 2 ms then takes at most 1 % of the time.
constexpr std::int64_t kStableRound_ns = 200'000'000;
/// The most recent steps that make up a measurement.
constexpr std::int64_t kMeasuredSteps = 16;

/// Enough to keep the loader's workers busy, and few because each delays a new split.
std::int64_t prefetched_steps(const data::Shard& shard) {
  constexpr std::int64_t kQueuedMicrobatches = 8;
  return (kQueuedMicrobatches * shard.ranks + shard.per_step - 1) / shard.per_step;
}

}  // namespace

LoadBalancer::LoadBalancer(BalanceOptions options, data::Loader& loader)
    : options_(std::move(options)),
      loader_(loader),
      horizon_(options_.traits.lead + prefetched_steps(options_.shard)),
      lag_(1 + options_.traits.lead),
      dealt_(options_.first_step) {
  const data::Shard& shard = options_.shard;
  if (!active()) {
    assignments_[0] = {.split = {}, .first = shard.first, .count = shard.count};
    return;
  }
  planner_ = std::make_unique<SplitPlanner>(is_valid_split(options_.saved, shard.per_step, shard.ranks)
                                                ? options_.saved
                                                : even_split(shard.per_step, shard.ranks));
  assign_from(0);
  schedule_round(options_.first_step + kStepsBeforeFirstRound + lag_ + horizon_);
  costs_ns_.resize(static_cast<std::size_t>(shard.ranks));
  stream_ = make_stream(Device{}, {.name = "load balancing"});
}

const LoadBalancer::Assignment& LoadBalancer::assignment(std::int64_t step) const {
  const auto later = assignments_.upper_bound(step);
  return (later == assignments_.begin() ? later : std::prev(later))->second;
}

void LoadBalancer::assign_from(std::int64_t step) {
  const Split& split = planner_->split();
  const int rank = options_.shard.rank;
  const auto sum = [&](int first, int end) {
    return std::reduce(split.begin() + first, split.begin() + end);
  };
  const std::vector<int> replica =
      options_.traits.local() ? options_.traits.replica_of(rank) : std::vector{rank};
  assignments_[step] = {split, sum(0, rank), sum(rank, rank + 1), sum(replica.front(), replica.back() + 1)};
  // A NaN may be reported a period or a delay late, and its gradients may be older by another delay.
  const std::int64_t oldest = dealt_ - 2 * (1 + options_.period + options_.traits.delay);
  while (assignments_.size() > 1 && std::next(assignments_.begin())->first <= oldest)
    assignments_.erase(assignments_.begin());
}

void LoadBalancer::queue(std::int64_t step) {
  const Assignment& own = assignment(step);
  loader_.append(step * options_.shard.per_step + own.first, own.count);
}

void LoadBalancer::schedule_round(std::int64_t earliest) {
  due_ = (earliest + options_.period - 1) / options_.period * options_.period;
}

/// Reports the lower tercile: pauses, checkpoints and waits on the host only ever lengthen a step.
void LoadBalancer::start_round() {
  std::ranges::sort(recent_ns_);
  const int rank = options_.shard.rank;
  costs_ns_[static_cast<std::size_t>(rank)] =
      recent_ns_.empty() ? 0 : recent_ns_[(recent_ns_.size() - 1) / 3];
  recent_ns_.clear();
  const FlatSpan all = flat(std::span(costs_ns_));
  options_.host->gather(all.part(rank, 1), all, *stream_);
  gathering_ = true;
}

void LoadBalancer::finish_round() {
  stream_->synchronize();
  gathering_ = false;
  const bool eager = std::exchange(first_round_, false) || options_.period >= kMeasuredSteps;
  const auto verdict =
      planner_->update(costs_ns_, eager ? SplitPlanner::Mode::eager : SplitPlanner::Mode::cautious);
  if (verdict == SplitPlanner::Verdict::change) assign_from(due_);
  const std::int64_t steps = verdict == SplitPlanner::Verdict::keep
                                 ? kStableRound_ns / makespan_ns(planner_->split(), costs_ns_)
                                 : 0;
  schedule_round(due_ + std::max(lag_, std::clamp(steps, kShortestRoundSteps, kLongestRoundSteps)));
}

StepShare LoadBalancer::deal(std::int64_t step) {
  if (gathering_ && step + horizon_ >= due_) finish_round();
  if (!gathering_ && step + horizon_ + lag_ >= due_) start_round();
  if (std::exchange(moved_, false)) {
    loader_.clear();
    queued_ = step;
  }
  while (queued_ <= step + horizon_) queue(queued_++);

  StepShare dealt = share(step);
  if (step > dealt_ && assignments_.contains(step)) {
    dealt.recapture =
        !std::ranges::equal(split(step - 1), split(step),
                            [](std::int64_t was, std::int64_t is) { return (was == 1) == (is == 1); });
    dealt.note = fmt::format("load balancing: after step {}, the microbatches per rank are {}", step,
                             split_text(split(step)));
  }
  dealt_ = std::max(dealt_, step);
  return dealt;
}

void LoadBalancer::took(std::int64_t step, double busy_s) {
  // The first step of a process allocates and warms caches.
  if (!active() || step == options_.first_step || !(busy_s > 0)) return;
  recent_ns_.push_back(static_cast<std::int64_t>(1e9 * busy_s) / assignment(step).count);
  if (std::ssize(recent_ns_) > kMeasuredSteps) recent_ns_.pop_front();
}

std::int64_t LoadBalancer::rewind(std::int64_t first, std::int64_t last) {
  loader_moved();
  loader_.clear();
  std::int64_t microbatches = 0;
  for (std::int64_t step = first; step <= last; ++step) {
    queue(step);
    microbatches += assignment(step).count;
  }
  return microbatches;
}

StepShare LoadBalancer::share(std::int64_t step) const {
  StepShare counts{.own = {}, .replica = assignment(step).replica};
  for (std::int64_t ahead = 0; ahead <= options_.traits.lead; ++ahead)
    counts.own.push_back(assignment(step + ahead).count);
  return counts;
}

double LoadBalancer::load(std::int64_t step) const {
  return static_cast<double>(assignment(step).count * options_.shard.ranks) /
         static_cast<double>(options_.shard.per_step);
}

}  // namespace lockstep::trainer
