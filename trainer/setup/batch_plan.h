// How a step's samples are divided among ranks and microbatches, and how many steps there are. Validated
// once, before any rank starts work.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "comm/topology.h"
#include "core/config/options.h"
#include "data/source.h"

namespace lockstep::trainer {

/// Samples per step over all ranks, and per forward and backward pass.
struct BatchSize {
  std::int64_t global = 0, microbatch = 0;
};

/// Reads sections "batch" and "train". Throws Fault::config naming the key and a valid value.
[[nodiscard]] BatchSize batch_size(const Options& batch, const Options& train, int ranks);

/// The properties of the resumed checkpoint that planning needs.
struct ResumePoint {
  BatchSize size;
  std::int64_t per_rank = 0;        ///< its setting batch.per_rank
  std::string optimizer_kind = {};  ///< empty: unknown
  /// The ranks of a run that began before all-reduces had stages, if its algorithm and compressor are
  /// unchanged; otherwise 0.
  int unstaged_ranks = 0;
  /// The placement for which any other run made its plans, on the same condition.
  std::optional<comm::Topology> placement = {};
};

/// Constraints that other settings place on a step's microbatches.
struct MicrobatchNeeds {
  bool equal_shares = false;  ///< the same number on every rank
  bool several = false;
};

/// For a resumed run: the saved global batch, split into microbatches for `ranks`. If no split exists and
/// only batch.per_rank is set, uses the nearest batch size that can be split. Returns none if the settings
/// request a different batch, or if batch.global cannot be split.
[[nodiscard]] std::optional<BatchSize> kept_batch_size(const Options& batch, const Options& train, int ranks,
                                                       const ResumePoint& saved,
                                                       const MicrobatchNeeds& needs);

/// Throws Fault::config unless exactly one of train.steps and train.epochs is set.
void check_length(const Options& train);

struct BatchPlan {
  std::int64_t global = 0;      ///< samples per step over all ranks
  std::int64_t microbatch = 0;  ///< samples per forward and backward pass
  data::Shard shard;            ///< this rank's microbatches of each step
  std::int64_t steps = 0;       ///< total for the run
  std::int64_t steps_per_epoch = 0;
};

/// Returns the steps per epoch for a given shard and microbatch size.
using EpochSteps = std::function<std::int64_t(const data::Shard&, std::int64_t microbatch)>;

/// Plans from section "train" and the number of training samples. `epoch` gives the steps per epoch if ranks
/// read separate subsets, and is empty otherwise. Throws Fault::config naming the key and a valid value.
[[nodiscard]] BatchPlan plan_batches(const BatchSize& size, const Options& train, std::int64_t samples,
                                     int rank, int ranks, data::Tail tail = data::Tail::drop,
                                     const EpochSteps& epoch = {});

}  // namespace lockstep::trainer
