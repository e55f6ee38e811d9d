// Hands out the global sample order to whichever group asks next, decides where the next barrier is, and
// records the updates. A group holds one ticket in reserve, so that its loaders can prefetch.
#pragma once

#include <deque>
#include <mutex>
#include <optional>
#include <vector>

#include "trainer/sync/async/arrival_log.h"
#include "trainer/sync/async/asynchronous_rule.h"

namespace lockstep::trainer {

/// Used by one thread at a time, except for take_steps().
class Coordinator {
 public:
  /// `replay`: the log to follow, or empty. `plan` and `histogram` must outlive it. Throws Fault::config.
  Coordinator(const AsyncPlan& plan, const AsyncLoop& loop, const std::string& replay,
              std::vector<std::int64_t>& histogram);

  /// Starts at a barrier. Throws Fault::config if the replayed log does not fit.
  void begin(const AsyncLoop& loop, std::int64_t cursor);
  [[nodiscard]] AsyncMessage answer(const MessageHeader& request);
  void record(const AsyncMessage& report);
  /// The steps completed since the last call.
  [[nodiscard]] std::vector<AsyncStep> take_steps();
  /// Once all groups have left. `hash`: of the parameters.
  [[nodiscard]] AsyncBarrier end(const AsyncLoop& loop, const std::string& hash);

 private:
  /// Sums over the updates that are not yet part of a step record.
  struct Pending {
    double weight = 0, loss = 0, gradient_norm = 0;
    std::int64_t staleness = 0;
  };

  [[nodiscard]] std::optional<Ticket> next_ticket(std::size_t group, bool reserve);
  void complete_steps(std::int64_t done);

  const AsyncPlan& plan_;
  std::vector<std::int64_t>& histogram_;
  std::optional<ArrivalReader> reader_;
  ArrivalWriter writer_;
  std::vector<std::deque<Ticket>> replayed_;  ///< by group
  std::string replayed_hash_, replayed_choices_;
  bool differed_ = false;
  AsyncBarrier barrier_;
  std::int64_t from_ = 0;       ///< the step of the previous barrier
  std::int64_t completed_ = 0;  ///< microbatches
  std::int64_t recorded_ = 0;   ///< steps
  double began_s_ = 0, recorded_s_ = 0;
  Pending pending_;
  std::vector<double> reported_s_, ticket_s_;  ///< by group: when its last update ended, and its duration
  std::mutex mutex_;                           ///< guards `steps_`
  std::vector<AsyncStep> steps_;
};

}  // namespace lockstep::trainer
