// What rules share whose replicas update themselves: every step applies this rank's own gradients and sends
// nothing. In every period-th step ranks agree on the loss, on stopping, saving and skipping, and meet after
// their updates: how, is the rule's own.
//
// A rank that meets a number which is not finite stands still until ranks agree next; then all skip that
// step's update and its meeting.
#pragma once

#include "trainer/sync/replica_mean.h"

namespace lockstep::trainer {

class LocalSteps : public Synchroniser {
 public:
  LocalSteps(const SyncSite& site, std::int64_t period) : site_(site), mean_(site), period_(period) {}

  [[nodiscard]] bool recordable_in(std::int64_t step) const noexcept override { return !agrees_in(step); }
  [[nodiscard]] std::int64_t averaged_microbatches() const noexcept override { return site_.microbatches; }
  [[nodiscard]] std::int64_t agrees_every() const noexcept final { return period_; }
  [[nodiscard]] bool meets() const noexcept override { return true; }
  [[nodiscard]] bool apart() const noexcept final { return apart_; }

  void begin(const comm::StepNumbers& numbers) override;
  void update() final;
  void replayed() final { apart_ = true; }
  void skipped() override { apart_ = true; }
  /// The mean of all replicas and of all that they remember.
  void settle() override;

 protected:
  /// Enqueues the decision on the step; all ranks decide alike where it `agrees`.
  virtual void decide(bool agrees);
  /// Enqueues what is due after the update of any step, before replicas meet.
  virtual void updated(const comm::StepNumbers& /*numbers*/) {}
  /// Enqueues what replicas give each other once they have updated themselves. Returns whether they are equal
  /// then, also in what optimizers remember.
  [[nodiscard]] virtual bool meet(const comm::StepNumbers& numbers) = 0;

  [[nodiscard]] const SyncSite& site() const noexcept { return site_; }
  /// The replica's parameters.
  [[nodiscard]] FlatSpan values() const { return site_.step.replica.store().values(); }
  [[nodiscard]] ReplicaMean& mean() noexcept { return mean_; }

 private:
  SyncSite site_;
  ReplicaMean mean_;
  std::int64_t period_;
  comm::StepNumbers numbers_;  ///< of the step that is being enqueued
  bool apart_ = false;
};

/// The traits of a rule that sends parameters every period-th step, with one replica per rank. `exchange`:
/// the bytes of that.
[[nodiscard]] SyncTraits periodic_traits(const SyncRequest& request,
                                         const std::function<std::int64_t(const WireCosts&)>& exchange);
/// The same for a rule that averages so many arrays of the model's size, and perhaps the running statistics.
[[nodiscard]] SyncTraits averaging_traits(const SyncRequest& request, int arrays, bool state);

}  // namespace lockstep::trainer
