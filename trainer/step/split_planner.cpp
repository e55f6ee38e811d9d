#include "trainer/step/split_planner.h"

#include <spdlog/fmt/fmt.h>

#include <spdlog/fmt/ranges.h>
#include <algorithm>
#include <numeric>
#include <set>
#include <utility>

#include "data/sampler.h"

namespace lockstep::trainer {
namespace {

/// Reductions of the makespan. The first exceeds the usual timing noise of equal ranks.
constexpr std::int64_t kUsefulGainPercent = 4, kLargeGainPercent = 15;

std::int64_t split_total(const Split& split) { return std::reduce(split.begin(), split.end()); }

}  // namespace

Split even_split(std::int64_t microbatches, int ranks) {
  Split split;
  for (int rank = 0; rank < ranks; ++rank) split.push_back(data::shard_of(rank, ranks, microbatches).count);
  return split;
}

std::int64_t largest_share(std::int64_t microbatches, int ranks) {
  constexpr std::int64_t kEvenShares = 4;
  return std::min(microbatches - (ranks - 1), kEvenShares * data::shard_of(0, ranks, microbatches).count);
}

bool is_valid_split(const Split& split, std::int64_t microbatches, int ranks) {
  return std::ssize(split) == ranks && std::ranges::min(split) >= 1 &&
         std::ranges::max(split) <= largest_share(microbatches, ranks) && split_total(split) == microbatches;
}

std::int64_t makespan_ns(const Split& split, std::span<const std::int64_t> costs_ns) {
  std::int64_t longest = 0;
  for (std::size_t rank = 0; rank < split.size(); ++rank)
    longest = std::max(longest, split[rank] * costs_ns[rank]);
  return longest;
}

Split best_split(Split from, std::span<const std::int64_t> costs_ns) {
  const std::int64_t limit = largest_share(split_total(from), static_cast<int>(from.size()));
  // Ranks by the time at which they finish: now, and with one more microbatch.
  std::set<std::pair<std::int64_t, std::size_t>> givers, takers;
  const auto add = [&](std::size_t rank, std::int64_t more) {
    std::int64_t& count = from[rank];
    givers.erase({count * costs_ns[rank], rank});
    takers.erase({(count + 1) * costs_ns[rank], rank});
    count += more;
    givers.emplace(count * costs_ns[rank], rank);
    if (count < limit) takers.emplace((count + 1) * costs_ns[rank], rank);
  };
  for (std::size_t rank = 0; rank < from.size(); ++rank) add(rank, 0);
  while (!takers.empty()) {
    const auto [giver_ns, giver] = *givers.rbegin();
    const auto [taker_ns, taker] = *takers.begin();
    if (taker_ns >= giver_ns || from[giver] == 1) break;
    add(giver, -1);
    add(taker, 1);
  }
  return from;
}

std::string split_text(const Split& split) {
  constexpr std::size_t kListedRanks = 16;
  if (split.size() > kListedRanks) {
    const auto fewest = std::ranges::min_element(split), most = std::ranges::max_element(split);
    return fmt::format("{} (rank {}) to {} (rank {})", *fewest, fewest - split.begin(), *most,
                       most - split.begin());
  }
  return fmt::format("{}", fmt::join(split, ", "));
}

SplitPlanner::SplitPlanner(Split start)
    : split_(std::move(start)), even_(even_split(split_total(split_), static_cast<int>(split_.size()))) {}

SplitPlanner::Verdict SplitPlanner::update(std::span<const std::int64_t> costs_ns, Mode mode) {
  if (std::ranges::min(costs_ns) <= 0) return Verdict::undecided;
  const auto gains = [&](const Split& from, const Split& to, std::int64_t percent) {
    return 100 * makespan_ns(to, costs_ns) <= (100 - percent) * makespan_ns(from, costs_ns);
  };
  const Split earlier = std::exchange(proposal_, {});
  const Split best = best_split(split_, costs_ns);
  if (split_ != even_ && gains(split_, even_, 0) && !gains(even_, best, kUsefulGainPercent)) {
    split_ = even_;
    return Verdict::change;
  }
  if (!gains(split_, best, kUsefulGainPercent)) return Verdict::keep;
  const bool confirmed = !earlier.empty() && gains(split_, earlier, kUsefulGainPercent);
  if (confirmed || (mode == Mode::eager && gains(split_, best, kLargeGainPercent))) {
    split_ = best;
    return Verdict::change;
  }
  proposal_ = best;
  return Verdict::undecided;
}

}  // namespace lockstep::trainer
