#include "job/bottleneck/totals.h"

#include <algorithm>
#include <cstring>
#include <limits>
#include <string>

#include "core/system/nvml.h"

namespace lockstep::trainer {

namespace {

/// A shorter wait, as a fraction of the step, does not show which rank was last.
constexpr double kNoticeableWait = 0.01;
/// Work that takes this many times the median is a stall. Sequence lengths vary by less.
constexpr float kStallFactor = 3;

/// One step of several ranks.
struct CombinedStep {
  ByActivity<float> most_busy_without;  ///< the activity; for `wait`, the whole busy time
  float most_apart = 0, seconds_sum = 0;
  float least_wait = 0, wait_sum = 0;
  int last_rank = 0;  ///< that waited least
  float most_work = 0, work_sum = 0;
  float input_of_slowest = 0, input_sum = 0;
};

CombinedStep step_of_one_rank(const StepTimes& step, int rank) {
  const float busy = step.seconds.busy(), wait = step.seconds[Activity::wait], work = step.seconds.work();
  CombinedStep own{{},   step.seconds.apart(), busy + wait,    wait, wait, rank, work,
                   work, step.input_size,      step.input_size};
  for (std::size_t i = 0; i < kActivities; ++i)
    own.most_busy_without.values[i] = busy - step.seconds.values[i];
  own.most_busy_without[Activity::wait] = busy;
  return own;
}

CombinedStep step_of_both(CombinedStep both, const CombinedStep& next) {
  for (std::size_t i = 0; i < kActivities; ++i)
    both.most_busy_without.values[i] =
        std::max(both.most_busy_without.values[i], next.most_busy_without.values[i]);
  if (next.least_wait < both.least_wait) both.last_rank = next.last_rank;
  if (next.most_work > both.most_work) both.input_of_slowest = next.input_of_slowest;
  both.least_wait = std::min(both.least_wait, next.least_wait);
  both.most_work = std::max(both.most_work, next.most_work);
  both.most_apart = std::max(both.most_apart, next.most_apart);
  both.seconds_sum += next.seconds_sum;
  both.wait_sum += next.wait_sum;
  both.work_sum += next.work_sum;
  both.input_sum += next.input_sum;
  return both;
}

/// The mean over all ranks but the slowest.
float usual_work(const CombinedStep& step, int ranks) {
  return ranks == 1 ? step.most_work : (step.work_sum - step.most_work) / static_cast<float>(ranks - 1);
}

double stall_seconds(const std::vector<CombinedStep>& steps, int ranks) {
  if (steps.empty()) return 0;
  std::vector<float> usual;
  for (const CombinedStep& step : steps) usual.push_back(usual_work(step, ranks));
  const auto middle = usual.begin() + std::ssize(usual) / 2;
  std::ranges::nth_element(usual, middle);
  double seconds = 0;
  for (const CombinedStep& step : steps) {
    const float others = usual_work(step, ranks);
    seconds += static_cast<double>(step.most_work - (others > kStallFactor * *middle ? *middle : others));
  }
  return seconds;
}

double jitter_seconds(const std::vector<CombinedStep>& steps, int ranks) {
  double sum = 0, fastest = std::numeric_limits<double>::max();
  for (const CombinedStep& step : steps) {
    const double seconds =
        static_cast<double>(step.seconds_sum) / ranks - static_cast<double>(step.most_apart);
    sum += seconds;
    fastest = std::min(fastest, seconds);
  }
  return sum - fastest * static_cast<double>(steps.size());
}

/// The part of the slowest rank's excess work that its larger input explains.
double unequal_seconds(const CombinedStep& step, int ranks) {
  const auto count = static_cast<float>(ranks);
  if (step.input_of_slowest * count <= step.input_sum) return 0;
  const float explained = step.most_work * (1 - step.input_sum / count / step.input_of_slowest);
  return static_cast<double>(std::min(explained, step.most_work - step.work_sum / count));
}

void add_own_step(RankTotals& own, const StepTimes& step, const CombinedStep& all, int rank, int ranks) {
  ByActivity<float> seconds = step.seconds;
  seconds[Activity::wait] = std::max(0.0f, seconds[Activity::wait] - (all.most_apart - seconds.apart()));
  for (std::size_t i = 0; i < kActivities; ++i)
    own.seconds.values[i] += static_cast<double>(seconds.values[i]);
  own.input_size += static_cast<double>(step.input_size);
  if (all.last_rank != rank || ranks == 1) return;
  const double caused_s =
      std::max(0.0, static_cast<double>(all.wait_sum) - ranks * static_cast<double>(all.least_wait)) /
      (ranks - 1);
  own.caused_s += caused_s;
  if (caused_s > kNoticeableWait * static_cast<double>(all.seconds_sum) / ranks)
    own.last_steps += static_cast<double>(step.steps);
}

std::vector<RankTotals> gather_ranks(const RankTotals& own, comm::Control& control) {
  std::vector<RankTotals> all;
  for (const std::string& bytes :
       control.gather(std::string(reinterpret_cast<const char*>(&own), sizeof own)))
    std::memcpy(static_cast<void*>(&all.emplace_back()), bytes.data(), sizeof own);
  return all;
}

}  // namespace

Totals& Totals::operator+=(const Totals& more) {
  steps += more.steps;
  seconds += more.seconds;
  unequal_s += more.unequal_s;
  stalls_s += more.stalls_s;
  jitter_s += more.jitter_s;
  lines += more.lines;
  for (std::size_t i = 0; i < kActivities; ++i) removable_s.values[i] += more.removable_s.values[i];
  ranks.resize(std::max(ranks.size(), more.ranks.size()));
  for (std::size_t rank = 0; rank < more.ranks.size(); ++rank) {
    RankTotals& sum = ranks[rank];
    const RankTotals& added = more.ranks[rank];
    for (std::size_t i = 0; i < kActivities; ++i) sum.seconds.values[i] += added.seconds.values[i];
    sum.input_size += added.input_size;
    sum.preempted_s += added.preempted_s;
    sum.caused_s += added.caused_s;
    sum.last_steps += added.last_steps;
    sum.setup = added.setup;
  }
  return *this;
}

std::vector<std::uint32_t> Totals::throttling() const {
  const auto below_limit = std::ranges::count_if(
      ranks, [](const RankTotals& rank) { return (rank.setup.throttling & kAtPowerLimit) == 0; });
  const std::uint32_t usual = 2 * below_limit < std::ssize(ranks) ? kAtPowerLimit : 0;
  std::vector<std::uint32_t> reasons;
  reasons.reserve(ranks.size());
  for (const RankTotals& rank : ranks) reasons.push_back(rank.setup.throttling & ~usual);
  return reasons;
}

std::optional<int> Totals::failed_rank() const {
  const auto found = std::ranges::find_if(ranks, [](const RankTotals& rank) { return rank.setup.failed; });
  return found == ranks.end() ? std::nullopt : std::optional(static_cast<int>(found - ranks.begin()));
}

Totals combine_steps(std::span<const StepTimes> steps, const RankSetup& setup, comm::Control& control) {
  const int ranks = control.size();
  std::vector<CombinedStep> combined;
  for (const StepTimes& step : steps) combined.push_back(step_of_one_rank(step, control.rank()));
  control.reduce(std::span(combined), step_of_both);

  Totals totals{.stalls_s = stall_seconds(combined, ranks), .jitter_s = jitter_seconds(combined, ranks)};
  RankTotals own{.setup = setup};
  for (std::size_t step = 0; step < steps.size(); ++step) {
    const CombinedStep& all = combined[step];
    totals.steps += static_cast<double>(steps[step].steps);
    totals.seconds += static_cast<double>(all.seconds_sum) / ranks;
    totals.unequal_s += unequal_seconds(all, ranks);
    for (std::size_t i = 0; i < kActivities; ++i)
      totals.removable_s.values[i] +=
          static_cast<double>(all.most_busy_without[Activity::wait] - all.most_busy_without.values[i]);
    totals.removable_s[Activity::wait] += static_cast<double>(all.least_wait);
    add_own_step(own, steps[step], all, control.rank(), ranks);
  }
  own.preempted_s = static_cast<double>(setup.preempted) * totals.seconds;
  totals.ranks = gather_ranks(own, control);
  return totals;
}

}  // namespace lockstep::trainer
