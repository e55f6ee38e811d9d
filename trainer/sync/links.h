// The communication graph and mixing weights of gossip averaging.
//
// If every link has a reverse link, or all ranks have the same degree, equal weights preserve the replica
// mean. In other directed graphs a rank with many incoming links would be over-weighted. Push-sum corrects
// this: Assran et al., "Stochastic Gradient Push", ICML 2019. A rank splits its value equally among itself
// and its outgoing links; its weight w depends only on the graph. Mixing then preserves the sum of w(i) x(i),
// which serves as the replica mean.
#pragma once

#include <span>
#include <vector>

#include "core/config/options.h"

namespace lockstep::trainer {

/// By rank: the ranks that it sends to.
using Links = std::vector<std::vector<int>>;

/// Parses the (sender, receiver) pairs in setting `key`. Throws Fault::config for a duplicate link or one
/// that does not connect two distinct valid ranks.
[[nodiscard]] Links read_links(const Options& options, std::string_view key, int ranks);

/// The stationary push-sum weight of each rank; they add up to the number of ranks. Throws Fault::config,
/// naming two ranks without a path between them, if the graph is not strongly connected.
[[nodiscard]] std::vector<double> push_sum_weights(const Links& links);

/// A rank's peers and mixing weights: the result is own * x + sum of weights * received.
struct Neighbours {
  std::vector<int> sends_to, receives_from;
  std::vector<float> weights;  ///< one per rank that it receives from
  float own = 1;
};

/// For a graph in which every rank receives from the ranks at `distances` before it, with equal weights.
[[nodiscard]] Neighbours neighbours_at(std::span<const int> distances, int rank, int ranks);
/// In any graph, with the weights of push-sum.
[[nodiscard]] Neighbours neighbours_in(const Links& links, std::span<const double> weights, int rank);

}  // namespace lockstep::trainer
