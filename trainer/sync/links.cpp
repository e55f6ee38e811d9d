#include "trainer/sync/links.h"

#include <algorithm>
#include <numeric>
#include <string>

namespace lockstep::trainer {

namespace {

constexpr auto kCure =
    "set sync.gossip.links to (sender, receiver) pairs that connect every rank to every other, directly or "
    "indirectly";

Error cut_off(std::size_t from, std::size_t to) {
  return {Fault::config,
          "sync.gossip.links: there is no path from rank " + std::to_string(from) + " to rank " +
              std::to_string(to),
          kCure};
}

/// The part of its parameters that a rank keeps, and sends along each link.
double part_of(const std::vector<int>& sends_to) { return 1.0 / static_cast<double>(sends_to.size() + 1); }

}  // namespace

Links read_links(const Options& options, std::string_view key, int ranks) {
  const std::vector<std::int64_t> pairs = options.integers(key);
  const auto refuse = [&](const std::string& what) {
    return Error(Fault::config, options.where(key) + ": " + what, kCure);
  };
  if (pairs.empty() || pairs.size() % 2 != 0)
    throw refuse(std::to_string(pairs.size()) + " values given, expected one or more pairs of ranks");
  Links links(static_cast<std::size_t>(ranks));
  for (std::size_t i = 0; i < pairs.size(); i += 2) {
    const std::int64_t from = pairs[i], to = pairs[i + 1];
    const auto is_rank = [&](std::int64_t rank) { return rank >= 0 && rank < ranks; };
    const std::string link = std::to_string(from) + " to " + std::to_string(to);
    if (!is_rank(from) || !is_rank(to) || from == to)
      throw refuse(link + " is not a valid link between two of " + std::to_string(ranks) + " ranks");
    std::vector<int>& sends_to = links[static_cast<std::size_t>(from)];
    if (std::ranges::find(sends_to, to) != sends_to.end()) throw refuse(link + " is listed twice");
    sends_to.push_back(static_cast<int>(to));
  }
  return links;
}

/// The stationary distribution of a walk along the links, by the elimination of Grassmann, Taksar and Heyman,
/// which subtracts nothing.
std::vector<double> push_sum_weights(const Links& links) {
  const std::size_t ranks = links.size();
  std::vector<std::vector<double>> moves(ranks, std::vector<double>(ranks));
  for (std::size_t from = 0; from < ranks; ++from)
    for (const int to : links[from]) moves[from][static_cast<std::size_t>(to)] = part_of(links[from]);
  for (std::size_t last = ranks - 1; last > 0; --last) {
    const auto end = moves[last].begin() + static_cast<std::ptrdiff_t>(last);
    const double leaves = std::accumulate(moves[last].begin(), end, 0.0);
    if (leaves == 0) throw cut_off(last, 0);
    for (std::size_t from = 0; from < last; ++from) {
      moves[from][last] /= leaves;
      for (std::size_t to = 0; to < last; ++to) moves[from][to] += moves[from][last] * moves[last][to];
    }
  }
  std::vector<double> weights(ranks, 1);
  for (std::size_t rank = 1; rank < ranks; ++rank) {
    weights[rank] = 0;
    for (std::size_t from = 0; from < rank; ++from) weights[rank] += weights[from] * moves[from][rank];
    if (weights[rank] == 0) throw cut_off(0, rank);
  }
  const double scale = static_cast<double>(ranks) / std::accumulate(weights.begin(), weights.end(), 0.0);
  for (double& weight : weights) weight *= scale;
  return weights;
}

Neighbours neighbours_at(std::span<const int> distances, int rank, int ranks) {
  Neighbours found;
  found.own = 1.0f / static_cast<float>(distances.size() + 1);
  for (const int distance : distances) {
    found.sends_to.push_back((rank + distance) % ranks);
    found.receives_from.push_back((rank + ranks - distance) % ranks);
    found.weights.push_back(found.own);
  }
  return found;
}

Neighbours neighbours_in(const Links& links, std::span<const double> weights, int rank) {
  const auto self = static_cast<std::size_t>(rank);
  Neighbours found{.sends_to = links[self], .own = static_cast<float>(part_of(links[self]))};
  for (std::size_t other = 0; other < links.size(); ++other) {
    if (std::ranges::find(links[other], rank) == links[other].end()) continue;
    found.receives_from.push_back(static_cast<int>(other));
    found.weights.push_back(static_cast<float>(part_of(links[other]) * weights[other] / weights[self]));
  }
  return found;
}

}  // namespace lockstep::trainer
