#include "job/usage/memory_growth.h"

#include <algorithm>

namespace lockstep::trainer {

namespace {

constexpr double kShortestPeriod_s = 0.5;
constexpr std::size_t kComparedPeriods = 4;
constexpr std::int64_t kRisesToLimit = 3;
/// Growth is steady if each floor adds at least this fraction of the whole rise. With linear growth, each
/// adds a third.
constexpr double kSteadyShare = 0.1;

}  // namespace

void GrowthDetector::add(const MemorySample& sample) {
  if (sample.step < 1) return;
  const Period own{.began_s = sample.time_s,
                   .floor_s = sample.time_s,
                   .first_step = sample.step,
                   .last_step = sample.step,
                   .floor_step = sample.step,
                   .floor = sample.used,
                   .parts = {sample.ranks, sample.workers, sample.shared, sample.other()}};
  double period_s = kShortestPeriod_s;
  for (Periods& periods : scales_) {
    if (!periods.empty()) periods.back().last_step = sample.step;
    if (periods.empty() || sample.time_s - periods.back().began_s >= period_s) {
      periods.push_back(own);
      if (periods.size() > kComparedPeriods + 1) periods.pop_front();
    } else if (Period& current = periods.back(); own.floor < current.floor) {
      const Period before = current;
      current = own;
      current.began_s = before.began_s;
      current.first_step = before.first_step;
    }
    period_s *= 2;
  }
}

std::optional<MemoryGrowth> GrowthDetector::growth_in(const Periods& periods, std::int64_t headroom) {
  if (periods.size() <= kComparedPeriods) return std::nullopt;
  const Period &first = periods.front(), &last = periods[kComparedPeriods - 1];
  const auto rise = static_cast<double>(last.floor - first.floor);
  if (rise <= 0 || kRisesToLimit * (last.floor - first.floor) < headroom) return std::nullopt;
  for (std::size_t i = 0; i < kComparedPeriods; ++i) {
    if (periods[i].last_step == periods[i].first_step) return std::nullopt;
    if (i > 0 && static_cast<double>(periods[i].floor - periods[i - 1].floor) < kSteadyShare * rise)
      return std::nullopt;
  }
  std::array<std::int64_t, 4> increases{};
  std::ranges::transform(last.parts, first.parts, increases.begin(), std::minus());
  const auto steps = static_cast<double>(std::max<std::int64_t>(1, last.floor_step - first.floor_step));
  const auto owner = static_cast<MemoryOwner>(std::ranges::max_element(increases) - increases.begin());
  return MemoryGrowth{owner, rise / (last.floor_s - first.floor_s), rise / steps};
}

std::optional<MemoryGrowth> GrowthDetector::growth(std::int64_t headroom) const {
  for (auto periods = scales_.rbegin(); periods != scales_.rend(); ++periods)
    if (const auto found = growth_in(*periods, headroom)) return found;
  return std::nullopt;
}

}  // namespace lockstep::trainer
