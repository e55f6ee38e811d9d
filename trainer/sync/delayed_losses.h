// The all-reduce of a step's loss, statistics and requests under a delayed rule. It shares the stream of the
// gradients, so a step would have to wait for all exchanges in flight to receive its own. Step t therefore
// receives those of step t - `lag`, and all ranks make the same decision `lag` steps late.
#pragma once

#include <cstdint>
#include <deque>

#include "core/device/memory.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class DelayedLosses {
 public:
  /// `site` must outlive it. The lag is at most `delay`, that of the gradients.
  DelayedLosses(const SyncContext& site, std::int64_t delay) : site_(site), delay_(delay) {}
  DelayedLosses(const DelayedLosses&) = delete;
  DelayedLosses& operator=(const DelayedLosses&) = delete;
  ~DelayedLosses() { drop(); }

  /// Collective. Enqueues the all-reduce of a copy of StepReduction::statistics().
  void send();
  /// Enqueues the wait for the result of `lag` steps ago, and its copy into StepReduction::statistics(). The
  /// first steps take their own. Returns the age of the result.
  std::int64_t receive(std::int64_t lag);
  /// Enqueues copying this step's all-reduced usage flags, without making the compute stream wait for them.
  void copy_usage(FlatSpan to);
  /// Blocks until no message uses the arrays, and discards them.
  void drop();

  /// Saves the results that later steps receive, numbered like the newest of the `sums` gradients in flight.
  void save(StateWriter& writer, std::int64_t lag, std::int64_t sums) const;
  /// Loads those of the numbers [first, end) that were saved, times `share`.
  void load(const StateReader& reader, std::int64_t first, std::int64_t end, float share);

 private:
  struct Losses {
    FlatArray values;  ///< statistics of normalisation layers, usage flags and a StepTail
    Receipt receipt;
    Event summed;
  };

  [[nodiscard]] FlatSpan received() const { return site_.agreement.statistics(); }
  /// Appends an entry. It reuses the oldest one once the gradients of that step have been applied.
  Losses& append();

  const SyncContext& site_;
  std::int64_t delay_;
  std::deque<Losses> history_;  ///< of the last `delay_` + 1 steps, the oldest first
};

}  // namespace lockstep::trainer
