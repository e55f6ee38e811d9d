// One optimizer step of a replica: forward and backward passes, communication, and the update. All work is
// enqueued and results are read one step later, so the host never waits inside a step. The components are in
// trainer/step/: microbatches.h, step_reduction.h, model_update.h, cuda_graphs.h and synchroniser.h.
//
// If the all-reduced gradient has NaN or Inf, the step updates nothing and sets `skip`, which also applies to
// later enqueued steps until acknowledge(). Parameters keep their last valid values. All ranks detect this in
// the same step, because their all-reduce results are identical.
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
#include "trainer/step/load_balancer.h"
#include "trainer/step/microbatches.h"
#include "trainer/step/overlapped_traffic.h"

namespace lockstep::trainer {

/// Scope in a rank's checkpoint shard for its local replica, if that differs from the synchronised model.
inline constexpr auto kReplicaScope = "replica";

class StepEngine {
 public:
  /// Collective. The referenced objects must outlive the engine.
  StepEngine(Replica& replica, Optimizer& optimizer, comm::Collectives& collectives,
             const StepOptions& options, Stream& compute);
  /// Blocks until the compute stream is idle, because uncollected steps use the engine and the optimizer.
  ~StepEngine();

  /// Enqueues step number `step` with learning rate `rate`, taking its microbatches from the loader. Blocks
  /// only for data and for buffers in use.
  void enqueue(std::int64_t step, float rate, data::Loader& loader, const StepRequests& requests = {});
  /// Load balancing: sets the microbatch counts of the next step.
  void set_share(const StepShare& share);
  [[nodiscard]] const SyncTraits& traits() const noexcept { return options_.sync.traits; }
  /// Waits for the oldest step in flight and returns its result. Rethrows its error, if any.
  [[nodiscard]] StepResult collect();
  /// Steps enqueued and not yet collected.
  [[nodiscard]] int in_flight() const noexcept;
  /// Records a timeline in `trace` from the next step on; null disables it. Traced steps use no CUDA graph.
  void set_trace(Trace* trace) noexcept;
  /// Collective. If false, later steps send no gradients (comm::BucketExchange::set_sending()).
  void set_sending(bool sends) noexcept { exchange_.set_sending(sends); }
  /// See ModelUpdate::between(), hold() and release().
  bool between_updates(std::chrono::milliseconds patience,
                       const std::function<void(std::int64_t done)>& inspect) {
    return model_.between(patience, inspect);
  }
  [[nodiscard]] bool hold_updates() { return model_.hold(); }
  void release_updates() noexcept { model_.release(); }
  /// Clears `skip` after all steps were collected.
  void acknowledge();

  /// Steps between reductions of the loss and flags; the steps in between send nothing.
  [[nodiscard]] std::int64_t agrees_every() const noexcept { return synchroniser_->agrees_every(); }
  /// Steps between blocking parameter exchanges; 0 if there are none.
  [[nodiscard]] std::int64_t exchange_interval() const noexcept {
    return synchroniser_->blocks_on_exchange() ? synchroniser_->agrees_every() : 0;
  }
  /// Null unless the rule drives the steps itself.
  [[nodiscard]] AsynchronousRule* asynchronous() const noexcept { return synchroniser_->asynchronous(); }
  /// A log note on what the synchronisation rule sends and how often; may be empty.
  [[nodiscard]] std::string sync_text() const { return synchroniser_->text(); }
  /// Whether replicas may differ after the steps enqueued so far; the same on every rank.
  [[nodiscard]] bool out_of_sync() const noexcept { return synchroniser_->out_of_sync(); }
  /// Collective, blocking; no step may be in flight. Merges all replicas into one model until
  /// restore_local(). That model is evaluated, hashed and saved; each rank's local replica goes into
  /// save_own().
  void average_replicas();
  /// Restores each replica to its state before average_replicas().
  void restore_local();

  /// The EMA weights. Unless empty, evaluation and export use them instead of the model.
  [[nodiscard]] const MovingAverage& ema() const noexcept { return model_.ema(); }
  /// Blocking, while no step is in flight. Waits for exchanges that outlast their steps, and returns the
  /// bytes that no StepResult::new_bytes has included yet.
  [[nodiscard]] std::int64_t drain();
  /// Blocking. The bytes of the last steps that no StepResult::wire_bytes has reported yet.
  [[nodiscard]] std::int64_t unreported_bytes() const { return overlapped_.unreported(); }

  void save(StateWriter& writer) const;
  void load(const StateReader& reader);
  /// Saves per-rank state: compression state, the optimizer shard, predicted weights, and the local replica
  /// before averaging.
  void save_own(StateWriter& writer) const;
  /// Blocks until the streams are idle after an error. Throws the failure of the compute stream, if any.
  void synchronize();
  /// After synchronize(), or within between_updates(). In place of save() unless saves_exactly(): saves this
  /// replica as of its last update, for all ranks to resume from. Returns the step at which they do; 0 if
  /// there was no update.
  [[nodiscard]] std::int64_t save_alone(StateWriter& writer) const;
  /// Call after load(). Restores this rank's local replica, if one was saved.
  bool load_own(const StateReader& reader);
  /// Whether all replicas hold the same parameters after each step.
  [[nodiscard]] bool keeps_one_model() const noexcept { return !options_.sync.traits.local(); }
  /// True if there is no per-rank state except a prediction, so that each rank holds all that matters.
  [[nodiscard]] bool ranks_alike() const noexcept {
    return !model_.sharded() && !compression().any() && keeps_one_model();
  }
  /// Maximum number of steps between a gradient and its update.
  [[nodiscard]] std::int64_t delay() const noexcept { return synchroniser_->delay(); }
  /// Whether a rank that trains holds all weights and optimizer state, and so can save without the others.
  /// The same on every rank.
  [[nodiscard]] bool saves_alone() const noexcept {
    return keeps_one_model() ? !model_.sharded() : !options_.shard;
  }
  /// Whether it then loses nothing, so that the resumed run is bitwise identical to an uninterrupted one.
  [[nodiscard]] bool saves_exactly() const noexcept { return ranks_alike() && delay() == 0; }
  [[nodiscard]] comm::Compression& compression() noexcept { return exchange_.compression(); }
  [[nodiscard]] const comm::Compression& compression() const noexcept { return exchange_.compression(); }
  [[nodiscard]] std::span<const comm::Bucket> buckets() const noexcept { return exchange_.buckets(); }
  /// The reason why Record::where_possible did not result in a CUDA graph; otherwise empty.
  [[nodiscard]] const std::string& why_not_recorded() const noexcept { return why_not_recorded_; }

 private:
  struct Record;
  struct Flight;
  void choose_graph_mode();
  /// Saves all state that steps modify.
  void save_replica(StateWriter& writer) const;
  void load_replica(const StateReader& reader);
  /// Enqueues the start of a step.
  std::shared_ptr<Record> open_record(const StepOpening& opening, const StepRequests& requests);
  /// Enqueues reading back the step's results.
  void close_record(const std::shared_ptr<Record>& record);
  /// Enqueues microbatch j, or replays its CUDA graph.
  void microbatch(std::int64_t j, const StepOpening& opening);
  /// Bytes sent by this rank since construction.
  [[nodiscard]] std::int64_t sent_bytes() const;

  StepContext context_;
  StepOptions options_;
  comm::BucketExchange exchange_;
  StepReduction reduction_;
  ModelUpdate model_;
  std::unique_ptr<Synchroniser> synchroniser_;
  std::unique_ptr<LabelCounts> labels_;  ///< null if no labels are masked
  std::unique_ptr<LocalNorm> own_norm_;
  Microbatches microbatches_;
  CudaGraphs graphs_;
  OverlappedTraffic overlapped_;
  bool uses_graphs_ = false;
  std::string why_not_recorded_;
  StateMap own_model_;              ///< the local replica, for restore_local(); may be empty
  std::int64_t enqueued_ = 0;       ///< steps
  std::int64_t eager_step_ = 0;     ///< `enqueued_` in the step before CUDA graphs are captured
  std::int64_t counted_bytes_ = 0;  ///< sent_bytes() of completed steps; owned by the stream during steps
  std::vector<Memory> staging_;     ///< free host buffers for the step scalars
  std::deque<Flight> flights_;
};

}  // namespace lockstep::trainer
