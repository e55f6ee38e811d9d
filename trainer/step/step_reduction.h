// What ranks decide together in a step: the mean loss, the norm of the gradients, whether the step is
// skipped, whether to stop or to save. The numbers lie in device memory, so the host decides nothing inside a
// step.
// Under relaxed rules a rank decides for itself, and agrees with the others in some steps.
//
// The loss and what ranks ask of each other travel in a StepTail behind the statistics of normalisation
// layers: one sum over ranks for all of them. Ranks that have the same sums and the same gradients decide the
// same.
#pragma once

#include <cstdint>
#include <functional>

#include "core/device/memory.h"
#include "core/device/step_scalars.h"
#include "core/tensor/state.h"
#include "trainer/step/context.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

/// Elements of a StepTail.
inline constexpr std::int64_t kTailElements = sizeof(StepTail) / sizeof(float);

class Agreement {
 public:
  /// `site` must outlive it.
  Agreement(const StepSite& site, const StepRule& rule);

  /// The numbers of the step, for kernels: device memory.
  [[nodiscard]] StepScalars* scalars() const noexcept {
    return static_cast<StepScalars*>(scalars_.span.data);
  }
  /// Statistics with a StepTail behind them: of this rank, after sum() of all.
  [[nodiscard]] FlatSpan statistics() const noexcept { return statistics_.span; }
  [[nodiscard]] const StepRule& rule() const noexcept { return rule_; }

  /// Enqueues the step's own numbers. `asks_late`: whether this rank was asked to stop, called when sum()
  /// runs on the host; null: it was asked before.
  void open(const StepOpening& opening, std::function<bool()> asks_late);
  /// Enqueues the start of the losses that `statistics` (laid out as statistics()) takes; the `first` of a
  /// step takes what this rank asks of all.
  void begin_losses(FlatSpan statistics, bool first);
  /// Where those losses are added up.
  [[nodiscard]] static float* loss_in(FlatSpan statistics) noexcept;
  /// Collective. Enqueues on `stream`, behind all losses of the step, the sum of statistics() over ranks.
  /// `nonfinite` (one i64, or none) counts gradients that this rank could not send: then all ranks skip.
  /// `among`: the ranks that decide together; null: all.
  void sum(Stream& stream, FlatSpan nonfinite = {}, comm::Collectives* among = nullptr);
  /// The same for a copy of statistics(), made here in `copy`, which a later step may take up.
  void sum_copy(FlatSpan copy, Stream& stream);
  /// Collective, where ranks have decided for themselves. Enqueues the sum of what they ask of each other on
  /// `stream`, and waits for it: the loss is the mean over `microbatches` then, and all skip if one does.
  /// Where groups have decided, `across` joins one rank of each; null: every rank has decided alone.
  void agree(Stream& stream, std::int64_t microbatches, comm::Collectives* across = nullptr);
  /// Enqueue the begin and the end of a wait for communication, which the step reports.
  void begin_wait();
  void end_wait();
  /// Enqueues the squares of gradients that are there before the others. At most once a step, in every step
  /// or in none.
  void add_first_squares(FlatSpan gradients);
  /// Enqueues the decision, from all sums, with the other gradients.
  void decide(FlatSpan gradients);

  /// Enqueues copying the numbers to `host`, staging memory.
  void read(StepScalars* host);
  /// Clears `skip`. Blocking.
  void acknowledge();
  /// The loss scale. Blocking; nothing is enqueued.
  void save(StateWriter& writer) const;
  void load(const StateReader& reader);

 private:
  /// Enqueues adding whether this rank was asked to stop. Once a step: else members of a group could tell
  /// different ranks of other groups different things.
  void ask(FlatSpan statistics, Stream& stream);
  void add_up(FlatSpan statistics, Stream& stream, comm::Collectives& among);

  const StepSite& site_;
  StepRule rule_;
  FlatArray statistics_;
  FlatArray scalars_;                ///< one StepScalars as bytes
  FlatArray squares_;                ///< of the first gradients, of the others
  std::function<bool()> asks_late_;  ///< of the step that is being enqueued
};

}  // namespace lockstep::trainer
