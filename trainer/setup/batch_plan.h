// How a step's samples are dealt to ranks and microbatches, and how many steps there are. Checked once,
// before any rank starts work.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "core/config/options.h"
#include "data/loader/loader.h"

namespace lockstep::trainer {

/// Samples per step over all ranks, and per forward and backward pass.
struct BatchSize {
  std::int64_t global = 0, microbatch = 0;
};

/// From sections "batch" and "train". Throws Fault::config naming the key and a value that would do.
[[nodiscard]] BatchSize batch_size(const Options& batch, const Options& train, int ranks);

/// What planning needs to know of the checkpoint that a run resumes from.
struct ResumePoint {
  BatchSize size;
  std::int64_t per_rank = 0;        ///< its setting batch.per_rank
  std::string optimizer_kind = {};  ///< empty: unknown
};

/// What other settings require of a step's microbatches.
struct MicrobatchNeeds {
  bool equal_shares = false;  ///< the same number on every rank
  bool several = false;
};

/// For a resumed run: the saved global batch in microbatches that `ranks` can share; where there are none and
/// only batch.per_rank is set, the nearest batch that has some. None if the settings ask for another batch,
/// or if batch.global cannot be shared.
[[nodiscard]] std::optional<BatchSize> kept_batch_size(const Options& batch, const Options& train, int ranks,
                                                       const ResumePoint& saved,
                                                       const MicrobatchNeeds& needs);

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
