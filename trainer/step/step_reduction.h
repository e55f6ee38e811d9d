// The per-step values that ranks share: the mean loss, the gradient norm, and the skip, stop and save flags.
// They are stored in device memory, so the host makes no decision inside a step. Under relaxed
// synchronisation rules, each rank decides locally and the flags are reduced only in some steps.
//
// The loss and the flags are appended as a StepTail to the statistics of normalisation layers, so one
// all-reduce covers them all. Ranks with identical results and gradients make identical decisions.
#pragma once

#include <cstdint>
#include <functional>
#include <span>

#include "core/device/memory.h"
#include "core/device/step_scalars.h"
#include "core/tensor/state.h"
#include "trainer/step/context.h"
#include "trainer/step/options.h"
#include "trainer/step/receipt.h"

namespace lockstep::trainer {

/// Elements of a StepTail.
inline constexpr std::int64_t kTailElements = sizeof(StepTail) / sizeof(float);

class StepReduction {
 public:
  /// `site` must outlive it.
  StepReduction(const StepContext& site, const StepRule& rule);

  /// The step's scalars in device memory, for kernels.
  [[nodiscard]] StepScalars* scalars() const noexcept {
    return static_cast<StepScalars*>(scalars_.span.data);
  }
  /// Statistics, usage flags and a StepTail: local before sum(), all-reduced after it.
  [[nodiscard]] FlatSpan statistics() const noexcept { return statistics_.span; }
  /// The usage flags (Pass::used) within an array that is laid out as statistics(). Empty without
  /// ModuleSpec::reports_usage.
  [[nodiscard]] FlatSpan usage_in(FlatSpan statistics) const;
  [[nodiscard]] FlatSpan usage() const { return usage_in(statistics_.span); }
  [[nodiscard]] const StepRule& rule() const noexcept { return rule_; }

  /// Enqueues initialising the step's scalars. `asks_late` polls for a stop request when sum() runs on the
  /// host; null if that was polled earlier.
  void open(const StepOpening& opening, std::function<bool()> asks_late);
  /// Enqueues resetting the loss in `statistics` (laid out as statistics()). The `first` buffer of a step
  /// also receives this rank's flags.
  void begin_losses(FlatSpan statistics, bool first);
  /// The loss accumulator within `statistics`.
  [[nodiscard]] static float* loss_in(FlatSpan statistics) noexcept;
  /// Collective. Enqueues the all-reduce of statistics() on `stream`, after all losses of the step.
  /// `nonfinite` (one i64, or empty) counts gradients that this rank could not send; if there are any, all
  /// ranks skip. `among`: the participating ranks; null means all.
  void sum(Stream& stream, FlatSpan nonfinite = {}, comm::Collectives* among = nullptr);
  /// Like sum(), but copies statistics() to `copy` and reduces that, for use in a later step.
  void sum_copy(FlatSpan copy, Stream& stream);
  /// Collective, after local decisions. Enqueues the all-reduce of the flags on `stream` and a wait for it.
  /// The loss becomes the mean over `microbatches`, and all ranks skip if any does. If groups made the
  /// decisions, `across` connects one rank per group; null if each rank decided alone.
  void agree(Stream& stream, std::int64_t microbatches, comm::Collectives* across = nullptr);
  /// Enqueue the start and end timestamps of the communication wait that the step reports.
  void begin_wait();
  void end_wait();
  /// Enqueues a wait of the compute stream between those two.
  void await(const Event& event);
  /// Enqueues the sum of squares of the gradients that are ready first. Call once in every step, or never.
  void add_first_squares(FlatSpan gradients);
  /// Collective over `among`, in place of add_first_squares() after a reduce-scatter on `stream`. Enqueues
  /// the sum of squares of all ranks' shards there, so that no gradients remain for decide().
  void add_shard_squares(FlatSpan gradients, std::span<const StateRange> shard, comm::Collectives& among,
                         Stream& stream);
  /// Collective over `among` (null: all ranks), after the step's last all-reduce on `stream`. Requests a
  /// Receipt, so that decide() sets kSkipFailed unless every rank got this far without a failure.
  void confirm(Stream& stream, comm::Collectives* among = nullptr);
  /// Enqueues the step's decision, based on all reduced values and the remaining `gradients`.
  void decide(FlatSpan gradients);

  /// Enqueues copying the scalars to the staging buffer `host`.
  void read(StepScalars* host);
  /// Clears `skip`. Blocking.
  void acknowledge();
  /// The loss scale. Blocking; nothing is enqueued.
  void save(StateWriter& writer) const;
  void load(const StateReader& reader);

 private:
  /// Enqueues adding this rank's stop flag. Only once per step, or members of one group could send
  /// inconsistent flags to other groups.
  void ask(FlatSpan statistics, Stream& stream);
  void add_up(FlatSpan statistics, Stream& stream, comm::Collectives& among);

  const StepContext& site_;
  StepRule rule_;
  FlatArray statistics_;
  FlatArray scalars_;  ///< one StepScalars as bytes
  FlatArray squares_;  ///< sums of squares: early gradients, remaining gradients
  Receipt receipt_;
  Event confirmed_;                  ///< between confirm() and decide()
  std::function<bool()> asks_late_;  ///< of the step that is being enqueued
};

}  // namespace lockstep::trainer
