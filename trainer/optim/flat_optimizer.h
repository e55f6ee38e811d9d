// What every optimizer here shares: momenta as flat arrays and the updater of its device, save and load. An
// optimizer is then its settings and the rule that they make.
#pragma once

#include <deque>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "core/device/memory.h"
#include "trainer/device/updater.h"
#include "trainer/optim/optimizer.h"

namespace lockstep::trainer {

class FlatOptimizer : public Optimizer {
 public:
  /// `memories` names the arrays it remembers, at most two: {"momentum"} or {"first", "second"}.
  FlatOptimizer(const SlotLayout& layout, Device device, std::vector<std::string> state_buffers);

  void scale_rates(RateFactors factors) final { factors_ = std::move(factors); }
  void scale_decays(const DecayFactors& factors) final { decays_ = factors; }
  [[nodiscard]] const RateFactors& rate_factors() const noexcept final { return factors_; }
  int restore_step_counts(const StateReader& saved, std::int64_t updates) final;
  void allocate_state(const StateRange& part) final;
  void allocate_shard(std::span<const StateRange> ranges, UpdateScope scope) final;
  [[nodiscard]] bool sharded() const noexcept final { return sharded_; }
  [[nodiscard]] std::span<const TensorPiece> pieces() const noexcept final { return pieces_; }
  void track_usage() final;
  void update_once_used() final { once_used_ = true; }
  [[nodiscard]] FlatSpan update_counts() const noexcept final { return update_counts_.span; }
  void take_momentum(std::int64_t after, bool refreshed) override;
  void step(FlatSpan values, FlatSpan gradients, const StepScalars* scalars, Stream& stream, FlatSpan working,
            FlatSpan used) final;
  void preview(FlatSpan values, FlatSpan gradients, const StepScalars* scalars, Stream& stream,
               FlatSpan working, FlatSpan used) final;
  [[nodiscard]] FlatSpan measure_norms(FlatSpan values, FlatSpan gradients, const StepScalars* scalars,
                                       Stream& stream, FlatSpan used) final;
  [[nodiscard]] int state_bytes_per_parameter() const noexcept final;
  [[nodiscard]] std::vector<FlatSpan> state_buffers() const final;
  void save(StateWriter& writer) const final;
  void save_shard(StateWriter& writer) const final;
  void load(const StateReader& reader) final;

 protected:
  /// Hands the rule to the updater.
  virtual void update(Updater& updater, const UpdateArrays& arrays, const StepScalars* scalars,
                      Stream& stream) = 0;

 private:
  struct OwnedRange {
    StateRange range;
    std::int64_t offset = 0;  ///< in the state buffers
    SlotLayout layout;
    std::unique_ptr<Updater> updater;  ///< refers to `layout`
  };

  void allocate_ranges(std::span<const StateRange> ranges);
  /// `whole` has the arrays of the whole model.
  void update_ranges(const UpdateArrays& whole, const StepScalars* scalars, Stream& stream);
  void save_buffers(const StateWriter& writer) const;
  [[nodiscard]] std::vector<float> read_update_counts() const;

  const SlotLayout& whole_;
  RateFactors factors_;  ///< of all slots
  DecayFactors decays_;  ///< likewise
  MissedSteps missed_;   ///< likewise
  bool once_used_ = false;
  std::int64_t resumed_updates_ = 0;
  FlatArray update_counts_;  ///< of all slots
  bool sharded_ = false;
  std::deque<OwnedRange> ranges_;
  std::vector<TensorPiece> pieces_;
  FlatArray squares_;  ///< UpdateArrays::squares of all slots, with UpdateScope::norms
  /// A slot may be in several ranges of a shard, or in none. So the ranges advance a copy of the update
  /// counts, and `counter_`, which has all slots but no elements, advances the original. A preview also
  /// advances the copy.
  FlatArray copied_counts_;
  OwnedRange counter_;
  Device device_;
  std::vector<std::string> names_;
  std::vector<FlatArray> memories_;
};

}  // namespace lockstep::trainer
