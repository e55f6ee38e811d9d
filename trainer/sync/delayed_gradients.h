// What rules share that apply gradients later: a step begins the sum of its gradients, which travels while
// the next `delay` steps compute, and applies the sum that was begun so many steps before. Replicas stay
// equal bit for bit. Such sums belong to the run, not to a rank: all ranks have the same.
//
// The first steps of a run have no delay, because gradients change fast there.
#pragma once

#include <cstddef>
#include <deque>
#include <memory>

#include "core/device/memory.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class LateGradients : public Synchroniser {
 public:
  /// `warmup`: steps without delay.
  LateGradients(const SyncSite& site, std::int64_t delay, std::int64_t warmup);
  ~LateGradients() override;

  /// A recording cannot wait for what an earlier one began.
  [[nodiscard]] bool recordable_in(std::int64_t /*step*/) const noexcept final { return false; }
  [[nodiscard]] std::int64_t averaged_microbatches() const noexcept final {
    return site_.global_microbatches;
  }
  [[nodiscard]] std::int64_t delay() const noexcept final { return delay_; }
  [[nodiscard]] std::int64_t staleness() const noexcept final { return staleness_; }

  void begin(const comm::StepNumbers& numbers) final;
  void losses_ready() final;
  void gradients_ready(int slots, const Event& ready) final;
  void update() final;

  /// Sums on their way are dropped with the skipped step: they may be as bad.
  void skipped() final { drop(); }
  void save(StateWriter& writer) const override;
  void load(const StateReader& reader) override;

 protected:
  /// Forgets what is on its way. Blocks until no message uses the arrays.
  virtual void drop();
  /// Enqueues the sum of the step's losses and statistics.
  virtual void send_losses() = 0;
  /// Enqueues what the decision on this step follows from. `applies`: the oldest gradients have come, and are
  /// applied; else the delay grows by a step that updates nothing.
  virtual void receive_losses(bool applies) = 0;

  [[nodiscard]] const SyncSite& site() const noexcept { return site_; }
  /// Enqueues waiting for `event`, which the step reports.
  void await(const Event& event);
  /// The saved sums that are not older than the delay allows: from `first` to `end`.
  struct Saved {
    std::int64_t first = 0, end = 0;
    float share = 1;  ///< what they count for, if they were made of other microbatches
  };
  [[nodiscard]] Saved saved_in(const StateReader& reader) const;

 private:
  /// A sum on its way, or there.
  struct Sum {
    std::int64_t step = 0;  ///< that began it; while `loaded_`, counted from the next one
    FlatArray gradients;
    Event summed;
  };

  [[nodiscard]] bool warms_up() const noexcept { return numbers_.step < warmup_; }
  [[nodiscard]] FlatSpan gradients() const { return site_.step.replica.store().gradients(); }
  [[nodiscard]] FlatArray make_gradients() const;
  void decide(FlatSpan gradients);
  [[nodiscard]] FlatArray apply_nothing();
  void judge_oldest();
  [[nodiscard]] FlatArray apply_oldest();
  void send(FlatArray place);

  SyncSite site_;
  std::unique_ptr<Synchroniser> undelayed_;
  std::int64_t delay_;
  std::int64_t warmup_;
  std::int64_t staleness_ = 0;
  comm::StepNumbers numbers_;  ///< of the step that is being enqueued
  std::deque<Sum> sums_;       ///< the oldest first; at most `delay_`
  bool loaded_ = false;        ///< and no step was enqueued since
};

}  // namespace lockstep::trainer
