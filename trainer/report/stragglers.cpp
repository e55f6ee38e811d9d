#include "trainer/report/stragglers.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cstring>
#include <functional>
#include <iterator>
#include <utility>

#include "comm/flight_records.h"
#include "comm/transport/report.h"
#include "core/system/host_name.h"

namespace lockstep::trainer {

namespace {

/// Steps that are remembered from one meeting to the next: ranks send them to each other there.
constexpr std::size_t kRemembered = 1000;
/// A smaller share of a step says nothing of who was last.
constexpr double kFelt = 0.01;

/// What every rank noted, by rank.
std::vector<std::vector<StepWait>> gather(const std::vector<StepWait>& mine, comm::Control& control) {
  const std::string bytes(reinterpret_cast<const char*>(mine.data()), mine.size() * sizeof(StepWait));
  std::vector<std::vector<StepWait>> all;
  for (const std::string& each : control.gather(bytes)) {
    std::vector<StepWait>& theirs = all.emplace_back(mine.size());
    std::memcpy(theirs.data(), each.data(), std::min(each.size(), bytes.size()));
  }
  return all;
}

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

StragglerStatistics straggler_statistics(const std::vector<std::vector<StepWait>>& waits) {
  StragglerStatistics found{.steps = static_cast<std::int64_t>(waits.front().size())};
  for (int rank = 0; rank < static_cast<int>(waits.size()); ++rank) found.ranks.push_back({.rank = rank});
  for (std::size_t step = 0; step < waits.front().size(); ++step) {
    const auto waited = [&](const std::vector<StepWait>& rank) {
      return static_cast<double>(rank[step].waited_s);
    };
    const auto last = std::ranges::min_element(waits, {}, waited);
    double cost = 0;
    for (const std::vector<StepWait>& rank : waits) cost += waited(rank) - waited(*last);
    cost /= static_cast<double>(std::max<std::size_t>(waits.size() - 1, 1));
    const auto seconds = static_cast<double>(waits.front()[step].seconds);  // rank 0's clock is everyone's
    StragglerCost& late = found.ranks[static_cast<std::size_t>(last - waits.begin())];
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

void StragglerDetector::note(const StepWait& wait) {
  // The first step of a process allocates and warms caches.
  if (std::exchange(warm_, true) && waits_.size() < kRemembered && comm::records_calls())
    waits_.push_back(wait);
}

std::string StragglerDetector::compare(comm::Control& control) {
  if (control.size() == 1 || waits_.empty()) return {};
  const StragglerStatistics found = straggler_statistics(gather(waits_, control));
  waits_.clear();
  so_far_ += found;
  const StragglerCost late = *std::ranges::max_element(found.ranks, {}, &StragglerCost::cost_s);
  const bool persistent =
      static_cast<double>(late.steps) > kPersistentStraggler * static_cast<double>(found.steps) &&
      late.cost_s > kNotable * found.seconds;
  if (!persistent || std::ranges::find(named_, late.rank) != named_.end()) return {};
  named_.push_back(late.rank);
  const std::vector<std::string> hosts = control.gather(this_host());
  return straggler_text(late, hosts[static_cast<std::size_t>(late.rank)], found);
}

}  // namespace lockstep::trainer
