// Weight prediction for delayed gradients. With x the true weights, a step computes its gradient at x plus
// one *estimate* for each update in flight. The estimate is the update that the optimizer would make from
// this rank's own gradient of that step, as in Chen et al., "SAPipe", NeurIPS 2022. Where that is impossible,
// it is the true update that the step has applied.
//
// The predicted weights have an array of their own, which only training passes read.
#pragma once

#include <cstdint>
#include <deque>
#include <string>

#include "core/device/memory.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class WeightPrediction {
 public:
  /// `site` must outlive it. It allocates in its first step.
  WeightPrediction(const SyncContext& site, std::int64_t delay);

  /// Returns how many arrays of the model's size it holds.
  [[nodiscard]] static std::int64_t arrays(std::int64_t delay) noexcept { return delay > 1 ? delay + 1 : 1; }
  /// Whether the predictions differ between ranks.
  [[nodiscard]] bool uses_own_gradient() const noexcept { return obstacle_.empty(); }
  /// Returns a clause for the log that says what the estimates are.
  [[nodiscard]] std::string text() const;
  /// Returns the weights for the next step's passes; empty if no update is in flight.
  [[nodiscard]] FlatSpan weights() const noexcept { return is_valid_ ? weights_.span : FlatSpan{}; }

  /// Call after the backward pass, before anything that was all-reduced replaces this rank's values.
  void before_update();
  /// Enqueues the prediction for the next step. It overwrites the working copy.
  void after_update(const comm::StepNumbers& numbers);
  /// Call if the updates in flight are discarded.
  void drop();

  void save(const StateWriter& writer) const;
  /// Without a saved prediction, the next step computes at the true weights.
  void load(const StateReader& reader);

 private:
  [[nodiscard]] FlatSpan true_weights() const { return site_.step.replica.store().values(); }
  [[nodiscard]] FlatArray make_weights() const;
  void add_own_update(const comm::StepNumbers& numbers);
  void add_earlier_estimates();

  const SyncContext& site_;
  std::int64_t delay_;
  std::string obstacle_;  ///< to using the own gradient
  StepReduction own_;     ///< the norm, the clip factor and the usage flags of the own gradient
  FlatArray weights_;
  std::deque<FlatArray> estimates_;  ///< the oldest first; only for a delay above 1
  bool is_valid_ = false;
};

}  // namespace lockstep::trainer
