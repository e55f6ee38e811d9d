// Under a rule with local steps, each rank keeps a checkpoint of the last exchange in host memory. A survivor
// writes that one, so the steps since then are repeated by all replicas instead of dropped by all but one.
//
// Both costs are limited: the copy is omitted if the period is too short to pay for it, and the steps are not
// repeated if failures are too frequent.
#pragma once

#include <cstdint>
#include <functional>
#include <limits>
#include <optional>

#include "trainer/checkpoint/checkpoint.h"

namespace lockstep::trainer {

class LastExchange {
 public:
  /// `period`: the steps between exchanges; 0 or 1 disables it. `now_s` times the copies.
  LastExchange(std::int64_t period, std::int64_t parameters, std::function<double()> now_s);

  /// Whether the first `steps` steps end with an exchange. The same on every rank.
  [[nodiscard]] bool is_after(std::int64_t steps) const { return period_ > 1 && steps % period_ == 0; }
  void after_step(double seconds);
  /// After an exchange. Replaces the copy with the result of `gather`, which gets the old copy's buffers.
  void keep(const std::function<Checkpoint(StateMap::Entries spare)>& gather);
  /// Before a checkpoint of all ranks, which supersedes the copy and needs its memory.
  void discard();
  /// Whether a run that has failed after `done` steps should resume after `step` steps instead. That is the
  /// step of the copy or of the newest checkpoint.
  [[nodiscard]] bool is_worth_returning(std::int64_t step, std::int64_t done) const;
  [[nodiscard]] const std::optional<Checkpoint>& copy() const noexcept { return copy_; }

 private:
  std::int64_t period_;
  double estimated_copy_s_;
  std::function<double()> now_s_;
  double run_s_ = 0;     ///< of all steps of this launch
  double period_s_ = 0;  ///< of those since the last exchange
  double repeat_s_ = 0;  ///< of those since the copy or the newest checkpoint
  double fastest_copy_s_ = std::numeric_limits<double>::infinity();
  std::int64_t copies_ = 0;
  std::optional<Checkpoint> copy_;
};

}  // namespace lockstep::trainer
