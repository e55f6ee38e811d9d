#include "trainer/report/stragglers.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <functional>
#include <iterator>
#include <span>
#include <utility>

#include "comm/diagnosis/report.h"
#include "comm/flight_records.h"
#include "core/system/host_name.h"

namespace lockstep::trainer {

namespace {

/// Steps that are remembered from one meeting to the next: ranks send them to each other there.
constexpr std::size_t kRemembered = 1000;
/// A smaller share of a step says nothing of who was last.
constexpr double kFelt = 0.01;
/// A period is one measurement, however many steps it has.
constexpr std::int64_t kFewestPeriods = 8;

/// The rank that waited least in a step.
struct LastArrival {
  int rank = 0;
  StepWait step;
};

}  // namespace

StragglerStatistics& StragglerStatistics::operator+=(const StragglerStatistics& more) {
  steps += more.steps;
  seconds += more.seconds;
  if (ranks.empty()) ranks.resize(more.ranks.size());
  for (std::size_t rank = 0; rank < more.ranks.size(); ++rank) {
    ranks[rank].rank = more.ranks[rank].rank;
    ranks[rank].steps += more.ranks[rank].steps;
    ranks[rank].cost_s += more.ranks[rank].cost_s;
  }
  return *this;
}

std::vector<StragglerCost> StragglerStatistics::worst(std::size_t count) const {
  std::vector<StragglerCost> sorted;
  std::ranges::copy_if(ranks, std::back_inserter(sorted),
                       [](const StragglerCost& each) { return each.cost_s > 0; });
  std::ranges::stable_sort(sorted, std::greater(), &StragglerCost::cost_s);
  if (sorted.size() > count) sorted.resize(count);
  return sorted;
}

double StragglerStatistics::share(const StragglerCost& late) const noexcept {
  return static_cast<double>(late.steps) / static_cast<double>(steps);
}
double StragglerStatistics::cost_ms(const StragglerCost& late) const noexcept {
  return 1e3 * late.cost_s / static_cast<double>(steps);
}

StragglerStatistics straggler_statistics(const std::vector<StepWait>& waits, comm::Control& control) {
  std::vector<LastArrival> last;
  for (const StepWait& wait : waits) last.push_back({control.rank(), wait});
  control.reduce(std::span(last), [](LastArrival lower, LastArrival next) {
    next.step.seconds = lower.step.seconds;  // rank 0's clock is everyone's
    return next.step.waited_s < lower.step.waited_s ? next : lower;
  });
  std::vector<double> extra_s(waits.size());
  for (std::size_t step = 0; step < waits.size(); ++step)
    extra_s[step] = static_cast<double>(waits[step].waited_s) - static_cast<double>(last[step].step.waited_s);
  control.sum(extra_s);
  StragglerStatistics found{.steps = std::ssize(waits)};
  for (int rank = 0; rank < control.size(); ++rank) found.ranks.push_back({.rank = rank});
  for (std::size_t step = 0; step < waits.size(); ++step) {
    const double cost = extra_s[step] / std::max(control.size() - 1, 1);
    const auto seconds = static_cast<double>(last[step].step.seconds);
    StragglerCost& late = found.ranks[static_cast<std::size_t>(last[step].rank)];
    late.cost_s += cost;
    if (cost > kFelt * seconds) ++late.steps;
    found.seconds += seconds;
  }
  return found;
}

std::string straggler_text(const StragglerCost& late, const std::string& host,
                           const StragglerStatistics& in) {
  return fmt::format(
      "rank {}{} was the straggler in {:.0f} % of {} steps: the other ranks waited {:.1f} ms per step for it "
      "({:.0f} % of the step time)",
      late.rank, host.empty() ? "" : " on " + host, 100 * in.share(late), in.steps, in.cost_ms(late),
      in.seconds > 0 ? 100 * late.cost_s / in.seconds : 0);
}

void StragglerDetector::note(const StepWait& wait, bool synchronised) {
  // The first step of a process allocates and warms caches.
  if (std::exchange(warm_, true) && waits_.size() < kRemembered && comm::records_calls())
    waits_.push_back(wait);
  local_ = local_ || !synchronised;
  if (!synchronised) return;
  ++exchanges_;
  const auto period = std::span(waits_).subspan(std::exchange(period_start_, waits_.size()));
  float waited_s = 0;
  for (const StepWait& step : period) waited_s += step.waited_s;
  for (StepWait& step : period) step.waited_s = waited_s / static_cast<float>(period.size());
}

std::string StragglerDetector::compare(comm::Control& control) {
  if (control.size() == 1 || waits_.empty()) return {};
  waits_.resize(static_cast<std::size_t>(-control.maximum(-static_cast<double>(waits_.size()))));  // fewest
  const StragglerStatistics recent = straggler_statistics(waits_, control);
  waits_.clear();
  period_start_ = 0;
  so_far_ += recent;
  since_verdict_ += recent;
  if (local_ && exchanges_ < kFewestPeriods) return {};
  exchanges_ = 0;
  const StragglerStatistics found = std::exchange(since_verdict_, {});
  const StragglerCost late = *std::ranges::max_element(found.ranks, {}, &StragglerCost::cost_s);
  const bool persistent =
      static_cast<double>(late.steps) > kPersistentStraggler * static_cast<double>(found.steps) &&
      late.cost_s > kNotable * found.seconds;
  if (!persistent || std::ranges::find(named_, late.rank) != named_.end()) return {};
  named_.push_back(late.rank);
  return straggler_text(late, control.broadcast(this_host(), late.rank), found) +
         (advice_.empty() ? "" : "; " + advice_);
}

}  // namespace lockstep::trainer
