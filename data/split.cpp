#include "data/split.h"

#include <algorithm>
#include <cmath>
#include <map>

#include "data/sampler.h"

namespace lockstep::data {
namespace {

struct Share {
  std::int64_t samples = 0;
  std::int64_t held_back = 0;
  double rest = 0;  ///< what rounding down took away
  std::int64_t order = 0;
};

/// Rounds every class's share down, then up again for the largest rests until `wanted` samples are held back.
void round_shares(std::vector<Share>& shares, double fraction, std::int64_t wanted) {
  std::vector<Share*> by_rest;
  for (Share& share : shares) {
    const double exact = fraction * static_cast<double>(share.samples);
    share.held_back = static_cast<std::int64_t>(exact);
    share.rest = exact - static_cast<double>(share.held_back);
    wanted -= share.held_back;
    if (share.held_back + 1 < share.samples) by_rest.push_back(&share);
  }
  std::ranges::sort(by_rest, [](const Share* a, const Share* b) {
    return a->rest != b->rest ? a->rest > b->rest : a->order < b->order;
  });
  for (Share* share : by_rest) {
    if (wanted-- <= 0 || share->rest == 0) break;
    ++share->held_back;
  }
}

}  // namespace

std::vector<bool> stratified_holdout(std::span<const std::int32_t> classes, double fraction,
                                     std::uint64_t seed) {
  std::map<std::int32_t, std::vector<std::size_t>> members;
  for (std::size_t i = 0; i < classes.size(); ++i) members[classes[i]].push_back(i);
  std::vector<Share> shares(members.size());
  const auto count = static_cast<std::int64_t>(members.size());
  // Epochs 0, 1, ... of the seed order the samples of each class; the one behind them orders equal rests.
  const EpochOrder ties(seed, count, std::max<std::int64_t>(1, count));
  std::size_t at = 0;
  for (const auto& [label, samples] : members) {
    shares[at].samples = static_cast<std::int64_t>(samples.size());
    shares[at].order = ties(static_cast<std::int64_t>(at));
    ++at;
  }
  round_shares(shares, fraction, std::llround(fraction * static_cast<double>(classes.size())));
  std::vector<bool> held(classes.size(), false);
  std::int64_t epoch = 0;
  for (const auto& [label, samples] : members) {
    const EpochOrder order(seed, epoch, static_cast<std::int64_t>(samples.size()));
    const auto& share = shares[static_cast<std::size_t>(epoch++)];
    for (std::int64_t i = 0; i < share.held_back; ++i)
      held[samples[static_cast<std::size_t>(order(i))]] = true;
  }
  return held;
}

std::vector<bool> tail_holdout(std::int64_t samples, std::int64_t count) {
  std::vector<bool> held(static_cast<std::size_t>(samples), false);
  std::fill(held.end() - count, held.end(), true);
  return held;
}

}  // namespace lockstep::data
