// The interface between the backward pass and the optimizer: what ranks communicate, and when a replica
// applies which gradients. Each synchronisation rule has one source file and one registry entry. A rule may
// exchange gradients, parameters or nothing, wait for the all-reduce of this step or an earlier one, and
// update the model zero, one or several times per step.
//
// Rules either keep replicas identical in every step, or take local steps and synchronise periodically
// (local_steps.h). Local steps send nothing, so a rank learns of another rank's stop request or NaN/Inf
// gradient only at the next synchronisation.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "comm/exchange.h"
#include "trainer/step/model_update.h"
#include "trainer/step/step_reduction.h"

namespace lockstep::trainer {

class AsynchronousRule;

/// The components that a rule uses; all of them outlive it.
struct SyncContext {
  const StepContext& step;
  /// Over all ranks, for arrays that are laid out like the gradients.
  comm::BucketExchange& exchange;
  StepReduction& agreement;
  ModelUpdate& model;
  /// Read the microbatch counts when they are needed: load balancing changes them between steps.
  const StepOptions& options;
};

/// Calls come in the order below, the last four while the last microbatch of a step is enqueued. They enqueue
/// work and never wait for it. All ranks make the same calls in every step, also when a step is skipped.
class Synchroniser {
 public:
  Synchroniser() = default;
  Synchroniser(const Synchroniser&) = delete;
  Synchroniser& operator=(const Synchroniser&) = delete;
  virtual ~Synchroniser() = default;

  /// For a capturable rule: whether `step` enqueues the same work as every other step for which this holds.
  [[nodiscard]] virtual bool recordable_in(std::int64_t step) const noexcept = 0;
  /// The number of microbatches whose gradients are averaged in one update.
  [[nodiscard]] virtual std::int64_t averaged_microbatches() const noexcept = 0;
  /// Steps between reductions of the loss and of the skip, stop and save flags.
  [[nodiscard]] virtual std::int64_t agrees_every() const noexcept { return 1; }
  [[nodiscard]] bool agrees_in(std::int64_t step) const noexcept { return (step + 1) % agrees_every() == 0; }

  /// The first microbatch begins. Returns the weights for the step's passes, and enqueues their working copy.
  /// Empty: the replica's own.
  [[nodiscard]] virtual FlatSpan predicted_weights(std::int64_t /*step*/) { return {}; }
  /// The last microbatch begins; earlier ones have added their gradients already.
  virtual void begin(const comm::StepNumbers& /*numbers*/) {}
  /// All losses of the step are enqueued, but backward is not: an all-reduce started here overlaps with it.
  /// With ModuleSpec::reports_usage it follows the last gradients_ready() instead, as backward writes the
  /// flags.
  virtual void losses_ready() {}
  /// This rank's gradients of parameter tensors [0, slots) are complete once `ready` is. Successive calls
  /// have increasing counts, up to the number of trainable tensors.
  virtual void gradients_ready(int /*slots*/, const Event& /*ready*/) {}
  /// Backward is enqueued. Decides whether to skip the step, and applies or defers the update.
  virtual void update() = 0;
  /// Called instead of the functions above when their CUDA graph was replayed.
  virtual void replayed() {}

  /// Not null with SyncTraits::asynchronous.
  [[nodiscard]] virtual AsynchronousRule* asynchronous() noexcept { return nullptr; }

  /// A note for the start of the log on what the rule sends and how often; may be empty.
  [[nodiscard]] virtual std::string text() const { return ""; }

  /// Whether ranks block on a parameter exchange in the steps of agrees_in(), and wait less in other steps.
  [[nodiscard]] virtual bool blocks_on_exchange() const noexcept { return false; }
  /// Thread-safe. Bytes sent by this rank over the rule's own connections, which StepContext::collectives
  /// does not count.
  [[nodiscard]] virtual std::int64_t sent_bytes() const noexcept { return 0; }
  /// Maximum steps between a gradient and its update. Its all-reduce stays in flight, even between steps.
  [[nodiscard]] virtual std::int64_t delay() const noexcept { return 0; }
  /// Returns the number of later steps with which the exchange of `step` may overlap: 0 or one constant.
  [[nodiscard]] virtual std::int64_t overlap_in(std::int64_t /*step*/) const noexcept { return 0; }
  /// For the last enqueued update: the number of updates between computing and applying its gradients.
  [[nodiscard]] virtual std::int64_t staleness() const noexcept { return 0; }
  /// For the last enqueued step: the age in steps of the reduced loss and flags.
  [[nodiscard]] virtual std::int64_t reports_age() const noexcept { return 0; }
  using BucketReports = std::shared_ptr<const std::vector<comm::BucketReport>>;
  /// Of the all-reduce that the last enqueued step applies; read it in stream order. Null without a delay.
  [[nodiscard]] virtual BucketReports delayed_reports() const { return nullptr; }
  /// Whether replicas may differ in model or other state after the steps enqueued so far. The same on every
  /// rank.
  [[nodiscard]] virtual bool out_of_sync() const noexcept { return false; }
  /// Called once all ranks know that the last synchronised step was skipped on every rank.
  virtual void skipped() {}
  /// Collective; no step may be in flight. Enqueues merging all replicas into one model, including all state
  /// of ModelUpdate and the state that the rule saves.
  virtual void average_replicas() {}
  /// Saves the rule's state. Blocking; nothing is enqueued.
  virtual void save(StateWriter& /*writer*/) const {}
  /// Saves the part of that state which is identical on all ranks, after a failure or from
  /// ModelUpdate::between(). load() must restart the rest from the replica. The host runs ahead of the
  /// device, so read only what is written in stream order. `steps`: the step after the last applied update.
  /// Returns the step at which the run resumes.
  virtual std::int64_t save_alone(StateWriter& /*writer*/, std::int64_t steps) const { return steps; }
  virtual void load(const StateReader& /*reader*/) {}
  /// State that differs between ranks although their replicas are identical. load_own() follows load(), and
  /// gets nothing if the number of ranks has changed.
  virtual void save_own(StateWriter& /*writer*/) const {}
  virtual void load_own(const StateReader& /*reader*/) {}
  /// Whether the rule's state was saved with the current groups, so that saved replicas can be restored.
  [[nodiscard]] virtual bool same_groups(const StateReader& /*reader*/) const { return true; }
};

}  // namespace lockstep::trainer
