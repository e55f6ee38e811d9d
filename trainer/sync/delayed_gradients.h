// Base class of synchronisation rules with delayed gradients. Each step starts the all-reduce of its
// gradients, which overlaps with the next `delay` steps, and applies the one started `delay` steps earlier.
// Replicas stay bitwise identical. The pending results are shared run state, the same on all ranks.
//
// The first steps of a run have no delay, because gradients change fast there.
//
// A compressed all-reduce is numbered by the step that applies it, so that the compressor and the optimizer
// agree on whether it holds a gradient or Adam's first moment.
#pragma once

#include <cstddef>
#include <deque>
#include <memory>
#include <vector>

#include "core/device/memory.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class DelayedGradients : public Synchroniser {
 public:
  /// `warmup`: steps without delay.
  DelayedGradients(const SyncContext& site, std::int64_t delay, std::int64_t warmup);
  ~DelayedGradients() override;

  /// A CUDA graph cannot wait for work that an earlier graph started.
  [[nodiscard]] bool recordable_in(std::int64_t /*step*/) const noexcept final { return false; }
  [[nodiscard]] std::int64_t averaged_microbatches() const noexcept final {
    return site_.options.global_microbatches;
  }
  [[nodiscard]] std::int64_t delay() const noexcept final { return delay_; }
  [[nodiscard]] std::int64_t overlap_in(std::int64_t step) const noexcept final {
    return step < warmup_ ? 0 : delay_;
  }
  [[nodiscard]] std::int64_t staleness() const noexcept final { return staleness_; }
  [[nodiscard]] BucketReports delayed_reports() const final { return applied_reports_; }

  void begin(const comm::StepNumbers& numbers) final;
  void losses_ready() final;
  void gradients_ready(int slots, const Event& ready) final;
  void update() final;

  /// A skipped step also discards the gradients in flight, which may be non-finite too.
  void skipped() final { drop(); }
  void save(StateWriter& writer) const override;
  void load(const StateReader& reader) override;

 protected:
  /// Discards the all-reduces in flight. Blocks until no message uses the arrays.
  virtual void drop();
  /// Enqueues the all-reduce of the step's losses and statistics.
  virtual void send_losses() = 0;
  /// Enqueues receiving the inputs of this step's decision. If `applies`, the oldest gradients have arrived
  /// and are applied; otherwise the step updates nothing and the delay grows by one.
  virtual void receive_losses(bool applies) = 0;
  /// Enqueues copying this step's all-reduced usage flags, on the compute or the exchange stream. Follows
  /// receive_losses() and the update.
  virtual void copy_usage(FlatSpan to) = 0;

  [[nodiscard]] const SyncContext& site() const noexcept { return site_; }
  /// Enqueues a wait for `event`, which counts in the step's reported wait time.
  void await(const Event& event);
  /// The range [first, end) of saved gradients that are within the allowed delay.
  struct Saved {
    std::int64_t first = 0, end = 0;
    float share = 1;  ///< their weight, if the number of microbatches has changed
  };
  [[nodiscard]] Saved saved_in(const StateReader& reader) const;

 private:
  /// An all-reduce that is in flight or complete.
  struct Sum {
    std::int64_t step = 0;  ///< the step that started it; relative to the next step while `loaded_`
    FlatArray gradients;
    FlatArray used;     ///< the usage flags of that step, if the module reports them
    FlatArray invalid;  ///< with compression: a StepTail, whose loss is 0 unless the gradients are invalid
    BucketReports reports;
    Receipt receipt;
    Event summed;
  };

  [[nodiscard]] bool warms_up() const noexcept { return numbers_.step < warmup_; }
  [[nodiscard]] FlatSpan gradients() const { return site_.step.replica.store().gradients(); }
  [[nodiscard]] Sum make_sum() const;
  void decide(FlatSpan gradients);
  [[nodiscard]] Sum apply_nothing();
  void check_oldest();
  [[nodiscard]] Sum apply_oldest();
  void send(Sum sum);
  void open_verdict(const Sum& sum);
  void commit_compression(Sum& sum);
  [[nodiscard]] std::vector<std::int64_t> momentum_signature() const;
  void save_usage(StateWriter unused, FlatSpan used) const;

  SyncContext site_;
  std::unique_ptr<Synchroniser> undelayed_;
  std::int64_t delay_;
  std::int64_t warmup_;
  std::int64_t staleness_ = 0;
  comm::StepNumbers numbers_;  ///< of the step that is being enqueued
  std::deque<Sum> sums_;       ///< the oldest first; at most `delay_`
  bool loaded_ = false;        ///< no step has been enqueued since load()
  FlatArray zero_tail_;
  FlatArray nonfinite_;  ///< one i64
  BucketReports applied_reports_;
};

}  // namespace lockstep::trainer
