#include "comm/compress/auto/job_choice.h"

#include <algorithm>
#include <functional>
#include <ranges>

namespace lockstep::comm {
namespace {

/// Returns the wish of each exchange with the round of its most advanced member, by twins, with the highest
/// rounds first.
std::map<std::string, std::vector<PlanWish>> latest_wishes(std::span<const PlanWish> wishes) {
  std::map<std::string, std::int64_t> rounds;
  for (const PlanWish& wish : wishes) rounds[wish.exchange] = std::max(rounds[wish.exchange], wish.round);
  std::map<std::string, std::vector<PlanWish>> by_twins;
  for (const PlanWish& wish : wishes)
    if (wish.is_first) by_twins[wish.twins].emplace_back(wish).round = rounds[wish.exchange];
  for (std::vector<PlanWish>& each : std::views::values(by_twins))
    std::ranges::stable_sort(each, std::greater{}, &PlanWish::round);
  return by_twins;
}

}  // namespace

void JobChoice::merge(Twins& twins, std::span<const PlanWish> wishes) {
  const auto level_of = [](const PlanWish& wish) { return wish.plan.level; };
  const auto coarsest = std::ranges::max_element(wishes, {}, level_of);
  auto leader = std::ranges::find(wishes, twins.leader, &PlanWish::exchange);
  // A follower repeats the level of its latest order, so only a coarser one is news.
  if (leader == wishes.end() || coarsest->plan.level > std::max(twins.plan.level, leader->plan.level))
    leader = coarsest;
  twins.leader = leader->exchange;
  twins.plan = leader->plan;
  for (const PlanWish& wish : wishes) {
    for (const auto& [tensor, limit] : wish.plan.limits) {
      int& merged = twins.plan.limits.try_emplace(tensor, limit).first->second;
      merged = std::min(merged, limit);
    }
  }
  if (twins.plan.level == 0 || std::ranges::any_of(wishes, &PlanWish::is_off)) twins.plan = {};
}

std::vector<PlanOrder> JobChoice::decide(std::span<const PlanWish> wishes) {
  std::vector<PlanOrder> orders;
  for (const auto& [name, latest] : latest_wishes(wishes)) {
    Twins& twins = twins_[name];
    merge(twins, latest);
    std::map<std::string, AutoPlan> ordered;
    std::int64_t first_round = latest.front().round, previous_round = first_round;
    for (const PlanWish& wish : latest) {
      // After a wide gap, the remaining twins cannot depend on those before, and need not wait for their
      // round.
      if (previous_round - wish.round > kMostLag) first_round = wish.round;
      previous_round = wish.round;
      if (twins.ordered[wish.exchange] != twins.plan)
        orders.push_back({wish.exchange, first_round, twins.plan, wish.exchange != twins.leader});
      ordered[wish.exchange] = twins.plan;
    }
    twins.ordered = std::move(ordered);
  }
  return orders;
}

}  // namespace lockstep::comm
