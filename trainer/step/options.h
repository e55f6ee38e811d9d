// What a step is asked to do and what it reports.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "comm/exchange.h"
#include "core/config/options.h"
#include "trainer/device/step_rules.h"
#include "trainer/step/sync_traits.h"

namespace lockstep::trainer {

/// The rule of synchronisation, by its row in the table (trainer/step/synchroniser.h).
struct SyncOptions {
  std::string name = "bulk";
  Options settings = {};
  std::int64_t period = 1;  ///< steps between exchanges of a parameter
  SyncTraits traits = {};

  /// Steps between any two exchanges.
  [[nodiscard]] std::int64_t interval() const noexcept {
    return traits.local() ? period / traits.fragments : 1;
  }
};

/// For data in which some labels do not count (label_counts.h).
struct MaskOptions {
  comm::Collectives* host = nullptr;  ///< for host memory, used by nobody else; null: all labels count
  std::int64_t ignore_index = 0;
};

struct StepOptions {
  std::int64_t microbatches = 1;         ///< of this rank
  std::int64_t global_microbatches = 1;  ///< of all ranks
  bool reproducible = false;
  bool overlap = true;
  StepRule rule;
  EmaRule ema;
  bool own_norm = false;  ///< measure the gradient of the first microbatch too (local_norm.h)
  bool shard = false;     ///< spread the optimizer's state over ranks (trainer/optim/state_range.h)
  /// Whether steps are recorded once and run again as a CUDA graph.
  enum class Record : std::uint8_t { never, where_possible, always };
  Record record = Record::never;
  comm::ExchangeOptions exchange;
  SyncOptions sync;
  MaskOptions mask;
};

/// What a finished step reports.
struct StepResult {
  std::int64_t step = 0;
  std::int64_t reported = 0;  ///< the step that loss and requests are of: an earlier one where they come late
  std::int64_t staleness = 0;  ///< updates between the weights of its gradients and those that they changed
  float rate = 0;
  float loss = 0;           ///< mean over all microbatches of all ranks
  float gradient_norm = 0;  ///< of the mean gradient, before clipping
  double own_square = 0;    ///< squared norm of this rank's first microbatch, where options ask for it
  bool sent = true;         ///< false: ranks kept their gradients to themselves, for a measurement
  bool agreed = true;       ///< ranks decided together; else what follows is known of this rank alone
  bool skipped = false;
  bool overflowed = false;      ///< nothing was updated because the loss scale was too large; it was halved
  float loss_scale = 1;         ///< of the next step
  bool stop = false;            ///< some rank was asked to stop: all ranks see it in the same step
  bool save = false;            ///< rank 0 asks for a checkpoint: likewise
  double ended_s = 0;           ///< when its sums had come, by the device's clock
  std::int64_t wire_bytes = 0;  ///< sent by this rank since the step before ended, for training alone
  double exposed_comm_s = 0;    ///< the compute stream's wait for communication
  std::vector<comm::BucketReport> compressed;  ///< buckets with something compressed
};

/// What a rank asks of all ranks in a step.
struct StepAsks {
  bool save = false;                ///< for rank 0
  std::function<bool()> stop = {};  ///< null: no. Called once, as late as the device allows, by any thread
};

/// A sentence on a step that overflowed.
[[nodiscard]] std::string overflow_text(const StepResult& result);

}  // namespace lockstep::trainer
