// Who sends parameters to whom, where replicas mix them with those of a few neighbours, and how much each
// counts.
//
// Where all links have a partner of the opposite direction, or all ranks as many links, equal weights leave
// the mean of replicas as it is. In any other directed graph a rank that much is sent to would count for more
// than its share. Push-sum divides by that: Assran et al., "Stochastic Gradient Push", ICML 2019. A rank
// keeps an equal part of what it has and sends one along each link; its weight w follows from the graph
// alone. Then sum of w(i) x(i) stays as it is when replicas mix, and is what counts as their mean.
#pragma once

#include <span>
#include <vector>

#include "core/config/options.h"

namespace lockstep::trainer {

/// By rank: the ranks that it sends to.
using Links = std::vector<std::vector<int>>;

/// Of the setting `key`, which holds pairs of ranks, from and to. Throws Fault::config for what is no link
/// between two of so many ranks, or is given twice.
[[nodiscard]] Links read_links(const Options& options, std::string_view key, int ranks);

/// By rank: its weight in push-sum once that has settled; they add up to the number of ranks. Throws
/// Fault::config naming two ranks where nothing ever comes from the one to the other.
[[nodiscard]] std::vector<double> push_sum_weights(const Links& links);

/// What a rank exchanges, and what it makes of that: own * x + sum of weights * received.
struct Neighbours {
  std::vector<int> sends_to, hears;
  std::vector<float> weights;  ///< of the ranks that it hears
  float own = 1;
};

/// In a graph in which every rank hears those at `distances` before it, with equal weights.
[[nodiscard]] Neighbours neighbours_at(std::span<const int> distances, int rank, int ranks);
/// In any graph, with the weights of push-sum.
[[nodiscard]] Neighbours neighbours_in(const Links& links, std::span<const double> weights, int rank);

}  // namespace lockstep::trainer
