// How a step's samples are dealt to ranks and microbatches, and how many steps there are. Checked once,
// before any rank starts work.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>

#include "core/options.h"
#include "data/loader.h"

namespace lockstep::trainer {

/// Samples per step over all ranks, and per forward and backward pass.
struct BatchSize {
  std::int64_t global = 0, microbatch = 0;
};

/// From sections "batch" and "train". Throws Fault::config naming the key and a value that would do.
[[nodiscard]] BatchSize batch_size(const Options& batch, const Options& train, int ranks);

/// The batch of the run that wrote a checkpoint.
struct SavedBatch {
  BatchSize size;
  std::int64_t per_rank = 0;  ///< its setting batch.per_rank
};

/// For a resumed run: the saved global batch in microbatches that `ranks` can share, in equal numbers if
/// `equal_shares`. None if the settings ask for another batch, or if there are no such microbatches.
[[nodiscard]] std::optional<BatchSize> kept_batch_size(const Options& batch, const Options& train, int ranks,
                                                       const SavedBatch& saved, bool equal_shares);

/// Throws Fault::config unless exactly one of train.steps and train.epochs is set.
void check_length(const Options& train);

struct BatchPlan {
  std::int64_t global = 0;      ///< samples per step over all ranks
  std::int64_t microbatch = 0;  ///< samples of one forward and backward
  data::Shard shard;            ///< this rank's microbatches of each step
  std::int64_t steps = 0;       ///< of the whole training
  std::int64_t steps_per_epoch = 0;
};

/// Steps of an epoch that is dealt to such a shard in microbatches of so many samples.
using EpochSteps = std::function<std::int64_t(const data::Shard&, std::int64_t microbatch)>;

/// From section "train" and the number of training samples. `epoch` tells the steps of an epoch where ranks
/// do not share all samples; empty: they do. Throws Fault::config naming the key and a value that would do.
[[nodiscard]] BatchPlan plan_batches(const BatchSize& size, const Options& train, std::int64_t samples,
                                     int rank, int ranks, data::Tail tail = data::Tail::drop,
                                     const EpochSteps& epoch = {});

}  // namespace lockstep::trainer
