// The options and results of a training step.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "comm/exchange.h"
#include "core/config/options.h"
#include "trainer/device/step_rules.h"
#include "trainer/optim/state_range.h"
#include "trainer/step/sync_traits.h"

namespace lockstep::trainer {

/// The synchronisation rule, selected by its registry name (trainer/step/synchroniser.h).
struct SyncOptions {
  std::string name = "bulk";
  Options settings = {};
  std::int64_t period = 1;  ///< steps between exchanges of a parameter
  SyncTraits traits = {};
  comm::Momentum optimizer_momentum = {};
  comm::World* world = nullptr;  ///< for rules that make host connections of their own
  double deadline_s = 0;         ///< of those

  /// Steps between any two exchanges.
  [[nodiscard]] std::int64_t interval() const noexcept {
    return traits.local() ? period / traits.fragments : 1;
  }
};

/// For data with masked (ignored) labels; see label_counts.h.
struct MaskOptions {
  comm::Collectives* host = nullptr;  ///< host collectives for exclusive use; null: no masking
};

struct StepOptions {
  std::int64_t microbatches = 1;          ///< of this rank
  std::int64_t replica_microbatches = 1;  ///< of the ranks of its replica, under a local rule
  std::int64_t global_microbatches = 1;   ///< of all ranks
  /// Under a local rule on shards, whose microbatches differ in size: its replica's fraction of the samples.
  std::optional<float> replica_samples = {};
  bool reproducible = false;
  bool overlap = true;
  StepRule rule;
  EmaRule ema;
  bool own_norm = false;  ///< measure the gradient of the first microbatch too (local_norm.h)
  bool shard = false;     ///< shard the optimizer state (shard_plan.h)
  UpdateScope update_scope = UpdateScope::tensor;  ///< of the optimizer
  /// Whether steps are captured and replayed as a CUDA graph.
  enum class Record : std::uint8_t { never, where_possible, always };
  Record record = Record::never;
  comm::ExchangeOptions exchange;
  SyncOptions sync;
  MaskOptions mask;

  /// The fraction of a step's samples that `count` microbatches of this rank's replica have.
  [[nodiscard]] float share_of(std::int64_t count) const noexcept {
    return replica_samples
               ? *replica_samples * static_cast<float>(count) / static_cast<float>(replica_microbatches)
               : static_cast<float>(count) / static_cast<float>(global_microbatches);
  }
};

/// The result of a completed step.
struct StepResult {
  std::int64_t step = 0;
  std::int64_t reported = 0;   ///< the step that the loss and flags belong to; earlier if delayed
  std::int64_t staleness = 0;  ///< updates between computing and applying its gradients
  float rate = 0;
  float loss = 0;           ///< mean over all microbatches of all ranks
  float gradient_norm = 0;  ///< of the mean gradient, before clipping
  double own_square = 0;    ///< squared gradient norm of this rank's first microbatch, if enabled
  bool sent = true;         ///< false: the all-reduce was disabled for a measurement
  bool agreed = true;       ///< flags were all-reduced; otherwise the fields below are local
  bool uneven = false;      ///< step times vary by design, so throughput must use their mean
  bool skipped = false;
  bool overflowed = false;  ///< nothing was updated because the loss scale was too large; it was halved
  float loss_scale = 1;     ///< of the next step
  bool stop = false;        ///< some rank was asked to stop: all ranks see it in the same step
  bool save = false;        ///< rank 0 asks for a checkpoint: likewise
  double ended_s = 0;       ///< device time at which its all-reduces completed
  /// Training bytes that this rank sent for one step: this one, or the earlier one whose exchange it awaits.
  std::int64_t wire_bytes = 0;
  bool bytes_pending = false;  ///< there is no such earlier step yet, so `wire_bytes` is 0
  std::int64_t new_bytes = 0;  ///< sent since the previous step or StepEngine::drain(); for the run's total
  double exposed_comm_s = 0;   ///< the compute stream's wait for communication
  double forward_s = 0, backward_s = 0, update_s = 0;  ///< on the compute stream, without that wait
  std::vector<comm::BucketReport> compressed;          ///< buckets that contain compressed tensors
};

/// Requests that a rank sends to all ranks in a step.
struct StepRequests {
  bool save = false;                ///< for rank 0
  std::function<bool()> stop = {};  ///< optional; called once, as late as possible, from any thread
};

/// A log note for a step that overflowed.
[[nodiscard]] std::string overflow_text(const StepResult& result);

}  // namespace lockstep::trainer
