// A tree of groups of ranks, along which an all-reduce adds in stages: first within each node, then between
// nodes. In a stage, the children of each group combine their partial sums. The groups are subtrees of the
// order in which halving-doubling adds (fold.h), over the ranks of a node and then over the nodes, so the
// width of the groups changes the messages but not the bits.
#pragma once

#include <cstdint>
#include <vector>

#include "comm/allreduce/schedule.h"

namespace lockstep::comm {

class Stages {
 public:
  /// A group has at most 2^`width_bits` children.
  Stages(const Topology& topology, int width_bits);

  [[nodiscard]] int size() const noexcept { return static_cast<int>(levels_.size()) - 1; }
  /// The number of stages within nodes, which come first.
  [[nodiscard]] int inside() const noexcept { return inside_; }
  /// The most children that a group of this stage has.
  [[nodiscard]] int width(int stage) const { return level(stage + 1).width; }

  /// Prepares add_scattered(), which needs 8 bytes per rank and stage.
  void assign_chunks();
  /// Fills 2 * size() rounds of `plan`, from `first_round` on, for `range` of an array of `count` elements: a
  /// reduce-scatter up the tree and an all-gather down. After each stage, the ranks of a group own equal
  /// chunks of its partial sum.
  void add_scattered(Plan& plan, int rank, std::int64_t count, Range range, int first_round) const;
  /// Returns size() rounds in which ranks exchange entire arrays. After each stage, every rank of a group has
  /// its partial sum.
  [[nodiscard]] Plan replicated(int rank, std::int64_t count) const;

 private:
  /// A position is the index of a rank when the ranks are sorted by node. A group is a range of positions.
  struct Level {
    std::vector<int> bounds;  ///< the first position of each group, and the end; empty: single ranks
    int width = 1;
    std::vector<int> owners = {};  ///< by first position of a group + chunk: the rank that owns the chunk
    std::vector<int> chunks = {};  ///< by rank: the chunk that it owns
  };

  [[nodiscard]] const Level& level(int index) const { return levels_[static_cast<std::size_t>(index)]; }
  [[nodiscard]] Range group_of(int level, int position) const;
  [[nodiscard]] std::vector<Range> children_of(int level, Range group) const;
  void add_level(std::vector<int> bounds);
  /// Returns the parts of `wanted` with their owners in `group`.
  [[nodiscard]] std::vector<RangeTo> owners_of(int level, Range group, Range range, Range wanted) const;

  std::vector<int> ranks_;      ///< by position
  std::vector<int> positions_;  ///< by rank
  std::vector<Level> levels_;   ///< level s + 1 holds the groups of stage s
  int inside_ = 0;
};

}  // namespace lockstep::comm
