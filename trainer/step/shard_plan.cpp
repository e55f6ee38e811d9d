#include "trainer/step/shard_plan.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <utility>

#include "core/device/memory.h"

namespace lockstep::trainer {

namespace {

/// Compressors decode whole buckets, checkpoints hold whole delayed gradients, and the rounding of a norm
/// that is summed over shards depends on the number of ranks.
std::string feature_that_needs_all_gradients(const StepOptions& options) {
  if (options.sync.traits.local()) return "";
  if (!options.sync.traits.bulk()) return "a delayed update";
  if (options.exchange.compression.any()) return "gradient compression";
  return options.reproducible && options.rule.clip_norm > 0 ? "clipping in reproducible mode" : "";
}

}  // namespace

ShardPlan::ShardPlan(const SlotLayout& layout, const StepOptions& options, int rank, int ranks, bool regular)
    : count_(layout.stored_count()),
      scope_(options.update_scope),
      needs_all_gradients_(feature_that_needs_all_gradients(options)) {
  const SyncTraits& rule = options.sync.traits;
  if (!options.shard || (rule.local() ? rule.replica_ranks : ranks) == 1 || count_ == 0) return;
  const std::vector<int> replica = rule.local() ? rule.replica_of(rank) : comm::rank_order(ranks);
  members_ = static_cast<int>(replica.size());
  first_replica_ = replica.front() == 0;
  if (options.reproducible && scope_ == UpdateScope::norms) scope_ = UpdateScope::tensor;
  const auto buckets =
      comm::split_into_buckets(layout, options.exchange.bucket_bytes, options.exchange.first_bucket_bytes);
  if (scope_ == UpdateScope::tensor || scope_ == UpdateScope::matrix) {
    split_between_tensors(layout, buckets.back().index);
  } else {
    split_buckets(std::span(buckets).last(needs_all_gradients_.empty() ? buckets.size() : 1),
                  regular && !rule.local());
  }
  if (rank >= ranks - rule.server_ranks) return;
  for (const Section& section : sections_) {
    const comm::Range own = section.chunks.range(section.chunks.index_of(rank - replica.front()));
    if (own.count > 0) ranges_.push_back(state_range(layout, section.range.first + own.first, own.count));
  }
}

/// What does not divide evenly is left to the next section, so shards differ by at most kSlotAlignment.
void ShardPlan::split_buckets(std::span<const comm::Bucket> buckets, bool regular) {
  std::int64_t first = 0;
  const auto add = [&](int bucket, std::int64_t end, const std::vector<int>& owners) {
    if (end == first) return;
    sections_.push_back(
        {bucket, {first, end - first}, comm::even_chunks(owners, end - first, kSlotAlignment)});
    first = end;
  };
  const std::vector<int> owners = regular ? comm::rank_order(members_) : comm::halving_order(members_);
  for (const comm::Bucket& bucket : buckets.first(buckets.size() - (regular ? 0 : 1))) {
    const std::int64_t end = bucket.range.first + bucket.range.count;
    add(bucket.index, end - end % (members_ * kSlotAlignment), owners);
  }
  add(buckets.back().index, count_, comm::halving_order(members_));
}

/// One section, because a bucket has too few tensors for all ranks.
void ShardPlan::split_between_tensors(const SlotLayout& layout, int bucket) {
  comm::Chunks chunks = comm::even_chunks(comm::halving_order(members_), count_, kSlotAlignment);
  for (std::int64_t& bound : chunks.bounds) {
    if (bound == count_) continue;
    const auto next = std::ranges::upper_bound(layout.slots(), bound, {}, &Slot::offset);
    const Slot& slot = *(next - 1);
    if (scope_ == UpdateScope::matrix && slot.matrices == 0) continue;
    const std::int64_t end = next == layout.slots().end() ? count_ : next->offset;
    bound = bound - slot.offset < end - bound ? slot.offset : end;
  }
  sections_.push_back({bucket, {0, count_}, std::move(chunks)});
}

std::int64_t ShardPlan::largest_shard() const {
  if (!sharded()) return count_;
  std::vector<std::int64_t> counts(static_cast<std::size_t>(members_));
  for (const Section& section : sections_)
    for (int i = 0; i < members_; ++i)
      counts.begin()[section.chunks.owner(i)] += section.chunks.range(i).count;
  return std::ranges::max(counts);
}

std::string ShardPlan::text(int state_bytes_per_parameter) const {
  if (!sharded()) return "optimizer.shard has no effect: each optimizer belongs to a single rank";
  const auto bytes = [&](std::int64_t count) {
    return bytes_text(static_cast<std::size_t>(count * state_bytes_per_parameter));
  };
  return fmt::format("optimizer state: at most {} of {} per rank, sharded across {} rank(s){}",
                     bytes(largest_shard()), bytes(count_), members_,
                     scatters()
                         ? ""
                         : "; " + needs_all_gradients_ +
                               " needs an all-reduce, so the all-gather of the parameters is extra traffic");
}

ShardPlan coarsest_shards(const SlotLayout& layout, const StepOptions& options, int ranks) {
  const SyncTraits& rule = options.sync.traits;
  int rank = 0;
  for (const int end : rule.replica_ends)
    if (end <= ranks - rule.server_ranks && rule.replica_of(end - 1).size() < rule.replica_of(rank).size())
      rank = end - 1;
  return {layout, options, rank, ranks};
}

}  // namespace lockstep::trainer
