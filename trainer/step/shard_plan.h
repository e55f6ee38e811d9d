// Optimizer state sharding, ZeRO stage 1 (Rajbhandari et al., SC 2020): the ranks of a replica reduce-scatter
// the gradients, update their shards, and all-gather the parameters.
//
// The flat array is split into sections, which follow the gradient buckets, and each section into one chunk
// per rank. A rank's shard is its chunk of every section, so all links carry a part of every bucket.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "comm/chunks.h"
#include "trainer/optim/state_range.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

/// A pure function of its arguments.
class ShardPlan {
 public:
  struct Section {
    int bucket = 0;  ///< whose gradients complete it
    comm::Range range;
    comm::Chunks chunks;
  };

  /// For the replica of `rank` in a job of `ranks`. `regular` is Collectives::prefers_regular_chunks().
  ShardPlan(const SlotLayout& layout, const StepOptions& options, int rank, int ranks, bool regular = false);

  /// Whether any replica of the job is sharded.
  [[nodiscard]] bool sharded() const noexcept { return !sections_.empty(); }
  /// Whether gradients are reduce-scattered, and not all-reduced.
  [[nodiscard]] bool scatters() const noexcept { return sharded() && needs_all_gradients_.empty(); }
  [[nodiscard]] bool reduces_norms() const noexcept { return sharded() && scope_ == UpdateScope::norms; }
  [[nodiscard]] UpdateScope scope() const noexcept { return scope_; }
  [[nodiscard]] bool first_replica() const noexcept { return first_replica_; }
  [[nodiscard]] std::span<const Section> sections() const noexcept { return sections_; }
  /// This rank's shard. A dedicated parameter server has none.
  [[nodiscard]] std::span<const StateRange> ranges() const noexcept { return ranges_; }
  /// In elements; the whole array unless sharded().
  [[nodiscard]] std::int64_t largest_shard() const;
  /// A note on the size of a shard, and on why sharding sends extra bytes if it does.
  [[nodiscard]] std::string text(int state_bytes_per_parameter) const;

 private:
  void split_buckets(std::span<const comm::Bucket> buckets, bool regular);
  void split_between_tensors(const SlotLayout& layout, int bucket);

  std::int64_t count_;
  int members_ = 1;  ///< ranks of the replica
  bool first_replica_ = true;
  UpdateScope scope_;
  std::string needs_all_gradients_;  ///< the feature that does, if any
  std::vector<Section> sections_;
  std::vector<StateRange> ranges_;
};

/// The plan of the job's smallest replica, whose shards are the largest.
[[nodiscard]] ShardPlan coarsest_shards(const SlotLayout& layout, const StepOptions& options, int ranks);

}  // namespace lockstep::trainer
