// Base class of rules whose replica is a group of ranks, which all-reduce their gradients in every step.
// With optimizer.shard, each group shards its optimizer across its own ranks.
#pragma once

#include <memory>

#include "trainer/sync/local_steps.h"

namespace lockstep::trainer {

class GroupSteps : public LocalSteps {
 public:
  /// Collective.
  GroupSteps(const SyncContext& site, std::int64_t period);

  [[nodiscard]] std::int64_t sent_bytes() const noexcept override { return group().traffic().bytes; }
  void losses_ready() final { site().agreement.sum(site().exchange.stream(), {}, &group()); }
  void gradients_ready(int slots, const Event& ready) final;

 protected:
  /// Decides for the group alone, whatever `agrees` is.
  void decide(bool agrees) override;
  /// For use on the exchange stream.
  [[nodiscard]] comm::Collectives& group() const noexcept { return *group_; }

 private:
  std::unique_ptr<comm::Collectives> group_;
  std::size_t summed_ = 0;  ///< buckets of this step
};

}  // namespace lockstep::trainer
