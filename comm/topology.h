// What an algorithm may know about the network: the node of each rank, and the link between the nodes.
#pragma once

#include <algorithm>
#include <memory>
#include <unordered_map>
#include <utility>
#include <vector>

namespace lockstep::comm {

/// Immutable. Copies share their memory, so copying and comparing them takes constant time.
class Topology {
 public:
  /// So many ranks on one node. A number of ranks is a topology, so code that has no nodes needs none.
  Topology(int ranks) : ranks_(ranks) {}  // NOLINT(google-explicit-constructor)
  /// By rank: the node, numbered from 0 in order of appearance.
  explicit Topology(const std::vector<int>& labels) : ranks_(static_cast<int>(labels.size())) {
    Placement made;
    std::unordered_map<int, int> seen;
    for (const int label : labels) {
      const auto [found, first] = seen.try_emplace(label, static_cast<int>(made.members.size()));
      if (first) made.members.emplace_back();
      made.members[static_cast<std::size_t>(found->second)].push_back(static_cast<int>(made.nodes.size()));
      made.nodes.push_back(found->second);
    }
    if (made.members.size() > 1) placement_ = std::make_shared<const Placement>(std::move(made));
  }
  /// Consecutive ranks fill nodes of `ranks_per_node` each; the last node may have fewer.
  [[nodiscard]] static Topology in_blocks(int ranks, int ranks_per_node) {
    std::vector<int> labels;
    labels.reserve(static_cast<std::size_t>(ranks));
    for (int rank = 0; rank < ranks; ++rank) labels.push_back(rank / ranks_per_node);
    return Topology(labels);
  }

  [[nodiscard]] int ranks() const noexcept { return ranks_; }
  [[nodiscard]] int nodes() const noexcept {
    return placement_ ? static_cast<int>(placement_->members.size()) : 1;
  }
  [[nodiscard]] int node_of(int rank) const noexcept {
    return placement_ ? placement_->nodes[static_cast<std::size_t>(rank)] : 0;
  }
  /// In rank order.
  [[nodiscard]] std::vector<int> ranks_of(int node) const {
    std::vector<int> ranks;
    for (int place = 0; place < size_of(node); ++place) ranks.push_back(rank_at(node, place));
    return ranks;
  }
  /// How many ranks a node has, and the one at a place in their order.
  [[nodiscard]] int size_of(int node) const noexcept {
    return placement_ ? static_cast<int>(members(node).size()) : ranks_;
  }
  [[nodiscard]] int rank_at(int node, int place) const noexcept {
    return placement_ ? members(node)[static_cast<std::size_t>(place)] : place;
  }

  /// The bandwidth-delay product of the slowest link: the bytes that take as long as one message's latency.
  [[nodiscard]] double latency_bytes() const noexcept { return latency_bytes_; }
  [[nodiscard]] Topology with_latency_bytes(double bytes) const {
    Topology linked = *this;
    linked.latency_bytes_ = bytes;
    return linked;
  }

  /// Compares only the placement. The link changes no result.
  friend bool operator==(const Topology& a, const Topology& b) noexcept {
    if (a.placement_ == b.placement_) return a.ranks_ == b.ranks_;
    return a.placement_ && b.placement_ && a.placement_->nodes == b.placement_->nodes;
  }

 private:
  struct Placement {
    std::vector<int> nodes;                 // by rank
    std::vector<std::vector<int>> members;  // by node
  };
  [[nodiscard]] const std::vector<int>& members(int node) const noexcept {
    return placement_->members[static_cast<std::size_t>(node)];
  }

  int ranks_;
  double latency_bytes_ = 125'000;  // 10 us at 100 Gbit/s, for a link that is neither stated nor measured
  std::shared_ptr<const Placement> placement_;  // null: one node
};

}  // namespace lockstep::comm
