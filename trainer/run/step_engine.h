// One optimizer step of a replica: its microbatches forward and backward, what ranks send each other, the
// update. Everything is enqueued; results are read a step later, so the host never waits inside a step. Its
// parts: microbatches.h, agreement.h, model_update.h, recordings.h, and the rule of synchronisation
// (trainer/step/synchroniser.h).
//
// A step whose summed gradient is not finite updates nothing and leaves `skip` set, also for the steps
// already enqueued behind it, until acknowledge(): the parameters stay as they were when it happened, and all
// ranks see it in the same step, because the sums are equal.
#pragma once

#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "comm/compress/compression.h"
#include "comm/exchange.h"
#include "trainer/step/cuda_graphs.h"
#include "trainer/step/label_counts.h"
#include "trainer/step/microbatches.h"

namespace lockstep::trainer {

/// In a rank's own part of a checkpoint: its replica, where that is not the settled one.
inline constexpr auto kReplicaScope = "replica";

class StepEngine {
 public:
  /// Collective. The referenced objects must outlive the engine.
  StepEngine(Replica& replica, Optimizer& optimizer, comm::Collectives& collectives,
             const StepOptions& options, Stream& compute);
  /// Blocks until the compute stream has passed: steps that nobody collected use the engine and the
  /// optimizer.
  ~StepEngine();

  /// Enqueues step number `step` at `rate`, taking its microbatches from the loader. Blocks only for data and
  /// for buffers in use.
  void enqueue(std::int64_t step, float rate, data::Loader& loader, const StepAsks& asks = {});
  /// Waits for the oldest unfinished step and returns what it did. Rethrows what failed.
  [[nodiscard]] StepResult collect();
  /// Steps enqueued and not yet collected.
  [[nodiscard]] int in_flight() const noexcept;
  /// Records in `trace` from the next step on what is done when; null: nowhere. Such steps do not run from
  /// recordings.
  void set_trace(Trace* trace) noexcept;
  /// False: the steps to come send no gradients (comm::BucketExchange::set_sending()). Collective.
  void set_sending(bool sends) noexcept { exchange_.set_sending(sends); }
  /// See ModelUpdate::between(), hold() and release().
  bool between_updates(std::chrono::milliseconds patience,
                       const std::function<void(std::int64_t done)>& look) {
    return model_.between(patience, look);
  }
  [[nodiscard]] bool hold_updates() { return model_.hold(); }
  void release_updates() noexcept { model_.release(); }
  /// Clears `skip` after all steps were collected.
  void acknowledge();

  /// Ranks agree in every so many steps; the others send nothing.
  [[nodiscard]] std::int64_t agrees_every() const noexcept { return synchroniser_->agrees_every(); }
  /// Steps between exchanges of parameters that ranks wait for; 0: there are none.
  [[nodiscard]] std::int64_t meets_every() const noexcept {
    return synchroniser_->meets() ? synchroniser_->agrees_every() : 0;
  }
  /// What the rule of synchronisation sends, and how often; empty: nothing worth telling.
  [[nodiscard]] std::string sync_text() const { return synchroniser_->text(); }
  /// Whether replicas may differ after the steps enqueued so far; the same on every rank.
  [[nodiscard]] bool apart() const noexcept { return synchroniser_->apart(); }
  /// Collective, blocking, while nothing is in flight. Makes all replicas one model until part(): what is
  /// evaluated, hashed and saved for all ranks is that one, and each rank's own goes into save_own().
  void settle();
  /// Every replica goes on with what it had before settle().
  void part();

  /// What evaluation and export use in place of the model, unless it is empty.
  [[nodiscard]] const MovingAverage& ema() const noexcept { return model_.ema(); }
  /// Blocking, while no step is in flight. Waits for exchanges that outlast their steps, and returns the
  /// bytes that no step has reported yet.
  [[nodiscard]] std::int64_t drain();

  void save(StateWriter& writer) const;
  void load(const StateReader& reader);
  /// What differs per rank: what compression remembers, a sharded optimizer's part, and what a settled
  /// replica was before.
  void save_own(StateWriter& writer) const;
  /// After load(): this rank's replica, if it had one of its own.
  bool load_own(const StateReader& reader);
  /// Whether all replicas hold the same parameters after each step.
  [[nodiscard]] bool keeps_one_model() const noexcept { return !options_.sync.traits.local(); }
  /// True when there is never anything of the kind: each rank knows all that a checkpoint holds.
  [[nodiscard]] bool ranks_alike() const noexcept {
    return !model_.sharded() && !compression().any() && keeps_one_model();
  }
  /// Steps between a gradient and its update, at most.
  [[nodiscard]] std::int64_t delay() const noexcept { return synchroniser_->delay(); }
  /// Whether this rank can save all by itself, also while it waits for others.
  [[nodiscard]] bool saves_alone() const noexcept { return ranks_alike() && delay() == 0; }
  [[nodiscard]] comm::Compression& compression() noexcept { return exchange_.compression(); }
  [[nodiscard]] const comm::Compression& compression() const noexcept { return exchange_.compression(); }
  [[nodiscard]] std::span<const comm::Bucket> buckets() const noexcept { return exchange_.buckets(); }
  /// Why steps are not recorded although options asked for it where possible; else empty.
  [[nodiscard]] const std::string& why_not_recorded() const noexcept { return why_not_recorded_; }

 private:
  struct Record;
  struct Flight;
  void decide_recording();
  /// All that steps change.
  void save_replica(StateWriter& writer) const;
  void load_replica(const StateReader& reader);
  /// Enqueues the start of a step.
  std::shared_ptr<Record> open_record(const StepOpening& opening, const StepAsks& asks);
  /// Enqueues reading back what the step did.
  void close_record(const std::shared_ptr<Record>& record);
  /// Enqueues microbatch j, or runs its recording.
  void microbatch(std::int64_t j, const StepOpening& opening);
  /// By this rank since the engine was made.
  [[nodiscard]] std::int64_t sent_bytes() const;

  StepSite site_;
  StepOptions options_;
  comm::BucketExchange exchange_;
  Agreement agreement_;
  ModelUpdate model_;
  std::unique_ptr<Synchroniser> synchroniser_;
  std::unique_ptr<LabelCounts> labels_;  ///< null: all labels count
  std::unique_ptr<OwnNorm> own_norm_;
  Microbatches microbatches_;
  Recordings recordings_;
  bool records_ = false;
  std::string why_not_recorded_;
  StateMap own_model_;              ///< between settle() and part(), if it was another: what part() restores
  std::int64_t enqueued_ = 0;       ///< steps
  std::int64_t counted_bytes_ = 0;  ///< of sent_bytes(), in steps that ended; while they run, their stream's
  std::vector<Memory> staging_;     ///< host copies of the scalars that no step on its way uses
  std::deque<Flight> flights_;
};

}  // namespace lockstep::trainer
