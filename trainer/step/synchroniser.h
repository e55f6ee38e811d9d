// Between backward and the optimizer: what ranks send each other, and which gradients a replica applies when.
// A rule of synchronisation is one file and one row of the table. It exchanges gradients, values or nothing;
// it waits for sums of this step or of an earlier one; it updates the model once, not at all, or several
// times.
//
// Two families of rules: those whose replicas stay equal in every step, and those whose replicas update
// themselves and meet now and then (local_steps.h). The latter send nothing in the steps between, so a rank
// learns only when they meet that another one is to stop or has met a number that is not finite.
#pragma once

#include <cstdint>
#include <string>

#include "comm/exchange.h"
#include "trainer/step/model_update.h"
#include "trainer/step/step_reduction.h"

namespace lockstep::trainer {

/// What a rule works with; all of it outlives the rule.
struct SyncSite {
  const StepSite& step;
  /// Over all ranks, for arrays that are laid out like the gradients.
  comm::BucketExchange& exchange;
  Agreement& agreement;
  ModelUpdate& model;
  bool reproducible = false;             ///< the bits must not depend on the size of buckets
  std::int64_t microbatches = 1;         ///< of this rank in a step
  std::int64_t global_microbatches = 1;  ///< of all ranks
  std::int64_t period = 1;               ///< steps between exchanges
  int replica_ranks = 0;                 ///< see SyncTraits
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
  /// Microbatches whose gradients one update takes the mean of.
  [[nodiscard]] virtual std::int64_t averaged_microbatches() const noexcept = 0;
  /// Ranks decide together in every so many steps: the loss, whether to skip, stop or save.
  [[nodiscard]] virtual std::int64_t agrees_every() const noexcept { return 1; }
  [[nodiscard]] bool agrees_in(std::int64_t step) const noexcept { return (step + 1) % agrees_every() == 0; }

  /// The last microbatch begins; earlier ones have added their gradients already.
  virtual void begin(const comm::StepNumbers& /*numbers*/) {}
  /// All losses of the step are enqueued, and backward is not: a sum that starts here costs no time.
  virtual void losses_ready() {}
  /// This rank's gradients of slots [0, slots) are complete once `ready` is. Calls come with growing counts
  /// up to all slots that are updated.
  virtual void gradients_ready(int /*slots*/, const Event& /*ready*/) {}
  /// Backward is enqueued. Decides on the step and updates the model, or not yet.
  virtual void update() = 0;
  /// In place of the calls above: a recording of them was enqueued.
  virtual void replayed() {}

  /// A sentence for the start of a run: what the rule sends, and how often. Empty: nothing worth telling.
  [[nodiscard]] virtual std::string text() const { return ""; }

  /// Whether ranks wait for each other's parameters in the steps in which they agree, and for less in others.
  [[nodiscard]] virtual bool meets() const noexcept { return false; }
  /// Bytes that this rank has sent over connections of the rule's own, which StepSite::collectives does not
  /// count. Any thread may ask.
  [[nodiscard]] virtual std::int64_t sent_bytes() const noexcept { return 0; }
  /// Steps between a gradient and its update, at most. Its sum is on its way meanwhile, also between steps.
  [[nodiscard]] virtual std::int64_t delay() const noexcept { return 0; }
  /// Of the update that was enqueued last: updates between the weights that its gradients were computed from
  /// and those that it was applied to.
  [[nodiscard]] virtual std::int64_t staleness() const noexcept { return 0; }
  /// Of the step that was enqueued last: how many steps before it ranks reported what they agree on in it.
  [[nodiscard]] virtual std::int64_t reports_age() const noexcept { return 0; }
  /// Whether replicas may differ after the steps enqueued so far, in the model or in what they remember. The
  /// same on every rank.
  [[nodiscard]] virtual bool apart() const noexcept { return false; }
  /// All ranks know that the last step in which they agreed changed nothing on any of them.
  virtual void skipped() {}
  /// Collective, while no step is on its way. Enqueues making all replicas one model, with all that updates
  /// change (ModelUpdate) and what the rule saves.
  virtual void settle() {}
  /// What the rule remembers between steps. Blocking; nothing is enqueued.
  virtual void save(StateWriter& /*writer*/) const {}
  virtual void load(const StateReader& /*reader*/) {}
};

}  // namespace lockstep::trainer
