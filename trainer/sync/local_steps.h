// Base class of synchronisation rules with local steps, which apply the rank's own gradients without
// communication. Every `period` steps the ranks reduce the loss and the stop, save and skip flags, and
// synchronise after their updates in a rule-specific way.
//
// A rank that sees NaN or Inf stops updating until the next reduction; all ranks then skip that step's update
// and synchronisation.
#pragma once

#include "trainer/sync/replica_mean.h"

namespace lockstep::trainer {

class LocalSteps : public Synchroniser {
 public:
  LocalSteps(const SyncContext& site, std::int64_t period) : site_(site), mean_(site), period_(period) {}

  [[nodiscard]] bool recordable_in(std::int64_t step) const noexcept override { return !agrees_in(step); }
  [[nodiscard]] std::int64_t averaged_microbatches() const noexcept override {
    return site_.options.replica_microbatches;
  }
  [[nodiscard]] std::int64_t agrees_every() const noexcept final { return period_; }
  [[nodiscard]] bool blocks_on_exchange() const noexcept override { return true; }
  [[nodiscard]] bool out_of_sync() const noexcept final { return apart_; }

  void begin(const comm::StepNumbers& numbers) override;
  void update() final;
  void replayed() final { apart_ = true; }
  void skipped() override { apart_ = true; }
  /// Averages the parameters and optimizer state of all replicas.
  void average_replicas() override;

 protected:
  /// Enqueues the step's decision, which is the same on all ranks if `agrees` is true.
  virtual void decide(bool agrees);
  /// Enqueues work that follows every update, before any synchronisation.
  virtual void updated(const comm::StepNumbers& /*numbers*/) {}
  /// Enqueues the synchronisation that follows the local updates. Returns whether the replicas are then
  /// identical, including their optimizer state.
  [[nodiscard]] virtual bool meet(const comm::StepNumbers& numbers) = 0;

  [[nodiscard]] const SyncContext& site() const noexcept { return site_; }
  /// The replica's parameters.
  [[nodiscard]] FlatSpan values() const { return site_.step.replica.store().values(); }
  [[nodiscard]] ReplicaMean& mean() noexcept { return mean_; }

 private:
  SyncContext site_;
  ReplicaMean mean_;
  std::int64_t period_;
  comm::StepNumbers numbers_;  ///< of the step that is being enqueued
  bool apart_ = false;
};

/// The traits of a rule with one replica per rank that sends parameters once per period. The rule adds that
/// transfer.
[[nodiscard]] SyncTraits periodic_traits(const SyncRequest& request);
/// The same for a rule that averages `arrays` model-sized arrays and, if `state`, the running statistics.
/// Arrays after the first are optimizer state.
[[nodiscard]] SyncTraits averaging_traits(const SyncRequest& request, int arrays, bool state);

}  // namespace lockstep::trainer
