// Load balancing (batch.balance): measures this rank's time per microbatch, and queues its share of every
// step in the loader. In a round, ranks all-gather their costs in the background, and a later step gives them
// to the planner (split_planner.h). The new split applies to the first step that is not yet queued, so no
// step waits for it and no prefetched data is discarded. Rounds depend only on step numbers and gathered
// values.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "data/source.h"
#include "trainer/step/split_planner.h"
#include "trainer/step/sync_traits.h"

namespace lockstep::trainer {

/// A rank's microbatch counts in a step.
struct StepShare {
  std::vector<std::int64_t> own;  ///< of this step, and of the SyncTraits::lead steps after it
  std::int64_t replica = 1;       ///< StepOptions::replica_microbatches
  /// Some rank needs another CUDA graph for the microbatch that communicates. All ranks must capture that
  /// together.
  bool recapture = false;
  std::string note = {};  ///< for the log, if the split has changed
};

struct BalanceOptions {
  comm::Collectives* host = nullptr;  ///< host collectives for exclusive use; null: balancing is off
  data::Shard shard;                  ///< of the even split
  SyncTraits traits = {};
  /// The split changes only at multiples of this, so that a replica's weight in an average is its fraction of
  /// the samples since the previous one.
  std::int64_t period = 1;
  std::int64_t first_step = 0;
  Split saved = {};  ///< the split to start with, if it is valid for this run
};

class LoadBalancer {
 public:
  /// `loader` and `options.host` must outlive it.
  LoadBalancer(BalanceOptions options, data::Loader& loader);

  [[nodiscard]] bool active() const noexcept { return options_.host != nullptr; }
  /// Collective; requires active(). Call before each step is enqueued. Steps are consecutive, except that
  /// recent ones may be repeated after loader_moved().
  [[nodiscard]] StepShare deal(std::int64_t step);
  /// Records that `step` kept this rank busy for `busy_s`, which excludes waits for other ranks.
  void took(std::int64_t step, double busy_s);
  /// Call after any other use of the loader.
  void loader_moved() noexcept { moved_ = true; }
  /// Makes the loader repeat this rank's microbatches of the recent steps [first, last]. Returns their
  /// number.
  [[nodiscard]] std::int64_t rewind(std::int64_t first, std::int64_t last);

  /// The counts of a recent or queued step.
  [[nodiscard]] StepShare share(std::int64_t step) const;
  /// This rank's microbatches in such a step, relative to the mean over ranks.
  [[nodiscard]] double load(std::int64_t step) const;
  /// The split of such a step; empty if balancing is off.
  [[nodiscard]] const Split& split(std::int64_t step) const { return assignment(step).split; }

 private:
  struct Assignment {
    Split split;
    std::int64_t first = 0, count = 0, replica = 0;  ///< of this rank
  };

  [[nodiscard]] const Assignment& assignment(std::int64_t step) const;
  void assign_from(std::int64_t step);
  void queue(std::int64_t step);
  void schedule_round(std::int64_t earliest);
  void start_round();
  void finish_round();

  BalanceOptions options_;
  data::Loader& loader_;
  std::int64_t horizon_;  ///< steps that are queued beyond the current one
  std::int64_t lag_;      ///< steps between the start and the end of a round
  std::unique_ptr<SplitPlanner> planner_;
  std::map<std::int64_t, Assignment> assignments_;  ///< by their first step
  std::int64_t dealt_;                              ///< the highest step given to deal()
  std::int64_t queued_ = 0;                         ///< the next step to queue
  std::int64_t due_ = 0;                            ///< the first step that the next round decides
  bool moved_ = true, gathering_ = false, first_round_ = true;
  std::deque<std::int64_t> recent_ns_;  ///< this rank's costs since the last round
  std::vector<std::int64_t> costs_ns_;  ///< by rank; owned by the stream while gathering
  std::unique_ptr<Stream> stream_;      ///< destroyed first: its tasks use the members above
};

}  // namespace lockstep::trainer
