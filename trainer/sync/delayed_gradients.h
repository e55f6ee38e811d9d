// The synchronisation rule with delayed gradients. Each step starts the all-reduce of its gradients, which
// overlaps with the next `delay` steps, and applies the one started `delay` steps earlier. Replicas stay
// bitwise identical. The pending results are shared run state, the same on all ranks. The gradients are
// computed at predicted weights (weight_prediction.h).
//
// The first steps of a run have no delay, because gradients change fast there.
//
// A compressed all-reduce is numbered by the step that applies it, so that the compressor and the optimizer
// agree on whether it holds a gradient or Adam's first moment.
#pragma once

#include <cstddef>
#include <deque>
#include <memory>
#include <string>
#include <vector>

#include "core/device/memory.h"
#include "trainer/step/synchroniser.h"
#include "trainer/sync/delayed_losses.h"
#include "trainer/sync/weight_prediction.h"

namespace lockstep::trainer {

class DelayedGradients final : public Synchroniser {
 public:
  DelayedGradients(const Options& options, const SyncContext& site);
  ~DelayedGradients() override;

  /// A CUDA graph cannot wait for work that an earlier graph started.
  [[nodiscard]] bool recordable_in(std::int64_t /*step*/) const noexcept override { return false; }
  [[nodiscard]] std::int64_t averaged_microbatches() const noexcept override {
    return site_.options.global_microbatches;
  }
  [[nodiscard]] std::int64_t delay() const noexcept override { return delay_; }
  [[nodiscard]] std::int64_t overlap_in(std::int64_t step) const noexcept override {
    return step < warmup_ ? 0 : delay_;
  }
  [[nodiscard]] std::int64_t staleness() const noexcept override { return staleness_; }
  [[nodiscard]] BucketReports delayed_reports() const override { return applied_reports_; }
  [[nodiscard]] std::int64_t reports_age() const noexcept override { return reports_age_; }
  [[nodiscard]] std::string text() const override;

  [[nodiscard]] FlatSpan predicted_weights(std::int64_t step) override;
  void begin(const comm::StepNumbers& numbers) override;
  void losses_ready() override;
  void gradients_ready(int slots, const Event& ready) override;
  void update() override;

  /// A skipped step also discards the gradients in flight, which may be non-finite too.
  void skipped() override { drop(); }
  void save(StateWriter& writer) const override;
  std::int64_t save_alone(StateWriter& writer, std::int64_t steps) const override;
  void save_own(StateWriter& writer) const override;
  void load(const StateReader& reader) override;
  void load_own(const StateReader& reader) override;

 private:
  /// The range [first, end) of saved gradients that are within the allowed delay.
  struct Saved {
    std::int64_t first = 0, end = 0;
    float share = 1;  ///< their weight, if the number of microbatches has changed
  };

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

  /// Discards the all-reduces in flight. Blocks until no message uses the arrays.
  void drop();
  [[nodiscard]] Saved saved_in(const StateReader& reader) const;
  [[nodiscard]] std::int64_t loss_lag() const noexcept;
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
  bool predicts_;
  bool keeps_saved_mode_;  ///< a checkpoint decides `predicts_`
  DelayedLosses losses_;
  WeightPrediction prediction_;
  std::int64_t staleness_ = 0, reports_age_ = 0;
  comm::StepNumbers numbers_;  ///< of the step that is being enqueued
  std::deque<Sum> sums_;       ///< the oldest first; at most `delay_`
  bool loaded_ = false;        ///< no step has been enqueued since load()
  FlatArray zero_tail_;
  FlatArray nonfinite_;  ///< one i64
  BucketReports applied_reports_;
};

}  // namespace lockstep::trainer
