// The bytes that rank 0 sends in a training step, by formula: nothing is connected or run. They follow from
// the rule's SyncTraits::transfers, which forecasts read too.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "comm/compress/compression.h"
#include "models/module.h"
#include "trainer/step/options.h"
#include "trainer/step/shard_plan.h"

namespace lockstep::trainer {

class WireCosts {
 public:
  /// Allocates the compressors' state on the host. A compressor that is yet to be chosen counts as none.
  WireCosts(const models::ModuleSpec& model, Dtype gradients, const StepOptions& options, int ranks,
            std::shared_ptr<const comm::Schedule> schedule);

  /// All bytes of one step under the configured rule.
  [[nodiscard]] std::int64_t bytes_in(std::int64_t step) const;

  [[nodiscard]] const SlotLayout& layout() const noexcept { return trainable_; }
  [[nodiscard]] std::span<const comm::Bucket> buckets() const noexcept { return buckets_; }
  [[nodiscard]] const comm::Schedule& schedule() const noexcept { return *schedule_; }
  [[nodiscard]] const comm::Compression& compression() const noexcept { return compression_; }

  /// One message with all trainable parameters.
  [[nodiscard]] std::int64_t parameters() const noexcept;
  /// One bucket, compressed as in `step`. exchange() also includes measuring the compression error.
  [[nodiscard]] std::int64_t payload(const comm::Bucket& bucket, std::int64_t step) const;
  [[nodiscard]] std::int64_t exchange(const comm::Bucket& bucket, std::int64_t step) const;
  [[nodiscard]] const ShardPlan& shards() const noexcept { return shards_; }
  /// With a sharded optimizer: the reduce-scatter that `bucket` starts, and the all-gather of the parameters.
  [[nodiscard]] comm::Cost reduce_scatter(const comm::Bucket& bucket) const;
  [[nodiscard]] comm::Cost all_gather() const;

 private:
  /// Of a transfer that is due in `step`.
  [[nodiscard]] std::int64_t transfer_bytes(const SyncTransfer& transfer, std::int64_t step) const;
  [[nodiscard]] std::int64_t delta_bytes(const SyncTransfer& transfer, std::int64_t step) const;
  /// A step that all-reduces gradients over all ranks.
  [[nodiscard]] std::int64_t gradient_step(std::int64_t step) const;
  /// A step within rank 0's group: uncompressed gradients, batch statistics, loss and optimizer shards.
  [[nodiscard]] std::int64_t group_step(int ranks) const;
  [[nodiscard]] std::int64_t all_reduce(std::int64_t elements, int ranks, Dtype dtype = Dtype::f32) const;
  [[nodiscard]] std::int64_t by_bucket(int ranks, Dtype dtype) const;
  /// The norms and the updated parameters of an optimizer that is sharded across `ranks`.
  [[nodiscard]] std::int64_t sharded_update(int ranks) const;

  SlotLayout trainable_;
  std::int64_t state_elements_;
  std::int64_t statistics_elements_;  ///< including usage flags
  Dtype gradients_;
  SyncTraits traits_;
  ShardPlan shards_;
  int ranks_;
  std::shared_ptr<const comm::Schedule> schedule_;
  std::vector<comm::Bucket> buckets_;
  comm::Compression compression_;
};

}  // namespace lockstep::trainer
