// Hierarchical all-reduce: adds in stages, first within each node and then between nodes (stages.h). Large
// arrays are reduce-scattered and all-gathered, which sends the minimum of bytes on any number of ranks, and
// only 2(m-1)/m of the array out of each of m nodes. For small arrays, ranks exchange entire arrays, in half
// as many rounds. The bits depend on neither choice, nor on the buckets, but on which ranks share a node.
#include <algorithm>
#include <bit>
#include <mutex>

#include "comm/allreduce/rows.h"
#include "comm/allreduce/stages.h"

namespace lockstep::comm {
namespace {

// The first stage between nodes sends most of the bytes, so it should stay below one leaf switch, which
// usually has at least 16 nodes.
constexpr int kScatterBits = 4;
// The latency of a round and the overhead of a message, in f32 elements that a link could carry meanwhile:
// 2 us and 0.25 us at 100 Gbit/s. TCP at 10 Gbit/s is slower in all three, by similar factors.
constexpr double kRoundCost = 6250, kMessageCost = 780;
// Segments of an array follow each other through the stages, so that the links of all stages work at once.
// The smallest messages must stay long enough for their overhead not to matter.
constexpr std::int64_t kMostSegments = 8, kShortestMessage = 16384;

/// Returns blocks of ranks that are subtrees of halving-doubling's order, and as large as the nodes allow.
Topology rank_order_blocks(const Topology& topology) {
  if (topology.nodes() == 1) return topology;
  auto sizes = static_cast<unsigned>(topology.ranks());
  for (int node = 0; node < topology.nodes(); ++node) sizes |= static_cast<unsigned>(topology.size_of(node));
  return Topology::in_blocks(topology.ranks(), 1 << std::countr_zero(sizes));
}

/// The trees of one topology.
class StagedPlans {
 public:
  explicit StagedPlans(const Topology& topology)
      : ranks_(topology.ranks()), scatter_(topology, kScatterBits) {
    scatter_.assign_chunks();
    for (int bits = 1; bits <= kScatterBits; ++bits) replicate_.emplace_back(topology, bits);
    for (int node = 0; node < topology.nodes(); ++node) sharing_ = std::max(sharing_, topology.size_of(node));
  }

  [[nodiscard]] int stages() const noexcept { return scatter_.size(); }

  [[nodiscard]] Plan fastest(int rank, std::int64_t count) const {
    const auto cost_of = [&](const Stages& tree) { return cost(tree, count, false); };
    const Stages& best = *std::ranges::min_element(replicate_, {}, cost_of);
    return cost_of(best) <= 2 * cost(scatter_, count, true) ? best.replicated(rank, count)
                                                            : scattered(rank, count, kShortestMessage);
  }

  [[nodiscard]] Plan scattered(int rank, std::int64_t count, std::int64_t shortest) const {
    const std::int64_t most = stages() > 1 ? kMostSegments : 1;
    const int segments = static_cast<int>(std::clamp<std::int64_t>(count / ranks_ / shortest, 1, most));
    Plan plan;
    plan.rounds.resize(static_cast<std::size_t>(2 * stages() + segments - 1));
    for (int segment = 0; segment < segments; ++segment)
      scatter_.add_scattered(plan, rank, count, chunk_of({0, count}, segments, segment), segment);
    return plan;
  }

 private:
  /// Returns the time of one pass through the stages, in elements. The ranks of a node share its link.
  [[nodiscard]] double cost(const Stages& tree, std::int64_t count, bool scatters) const {
    double sum = 0, message = static_cast<double>(count);
    for (int stage = 0; stage < tree.size(); ++stage) {
      if (scatters) message /= tree.width(stage);
      const int senders = stage < tree.inside() ? 1 : sharing_;
      sum += kRoundCost + (tree.width(stage) - 1) * (kMessageCost + senders * message);
    }
    return sum;
  }

  int ranks_;
  int sharing_ = 1;  ///< the ranks of the largest node
  Stages scatter_;
  std::vector<Stages> replicate_;  ///< by width
};

class Hierarchical final : public Schedule {
 public:
  explicit Hierarchical(bool rank_order) : rank_order_(rank_order) {}

  [[nodiscard]] Plan plan(int rank, const Topology& topology, std::int64_t count) const override {
    return topology.ranks() == 1 || count == 0 ? Plan{} : plans_for(topology)->fastest(rank, count);
  }
  /// Entire arrays are never exchanged, because every rank would add a rounding error of its own to them.
  [[nodiscard]] Plan block_plan(int rank, const Topology& topology, std::int64_t blocks,
                                std::int64_t block) const override {
    return plans_for(topology)->scattered(rank, blocks, blocks_in(4 * kShortestMessage, block));
  }
  [[nodiscard]] bool is_two_shot(const Topology& topology) const override {
    return topology.nodes() == 1 || plans_for(topology)->stages() == 1;
  }
  [[nodiscard]] Cost stated_cost(int rank, const Topology& topology, std::int64_t count) const override {
    return plan(rank, topology, count).cost();
  }
  [[nodiscard]] std::string_view name() const noexcept override { return "hierarchical all-reduce"; }
  [[nodiscard]] bool layout_invariant() const noexcept override { return rank_order_; }

 private:
  /// The trees of the last topology are kept, because a forecast asks for the plans of all ranks.
  [[nodiscard]] std::shared_ptr<const StagedPlans> plans_for(const Topology& topology) const {
    const std::lock_guard lock(mutex_);
    if (!plans_ || topology_ != topology)
      plans_ = std::make_shared<StagedPlans>(rank_order_ ? rank_order_blocks(topology) : topology);
    topology_ = topology;
    return plans_;
  }

  bool rank_order_;
  mutable std::mutex mutex_;
  mutable Topology topology_ = 1;
  mutable std::shared_ptr<const StagedPlans> plans_;
};

}  // namespace

std::unique_ptr<Schedule> make_hierarchical(const Options& /*options*/) {
  return std::make_unique<Hierarchical>(false);
}

std::unique_ptr<Schedule> reproducible_hierarchical() { return std::make_unique<Hierarchical>(true); }

}  // namespace lockstep::comm
