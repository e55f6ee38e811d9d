// The small work of a step around forward, backward and exchange, as a table per device. All functions but
// note() enqueue on the stream; `scalars` and tails are device memory.
#pragma once

#include <cstdint>
#include <functional>

#include "core/device/flat_span.h"
#include "core/device/step_scalars.h"
#include "core/device/stream.h"
#include "trainer/device/step_rules.h"

namespace lockstep::trainer {

struct StepKernels {
  /// Writes the numbers of a step that begins.
  void (*open)(StepScalars* scalars, const StepOpening& opening, Stream& stream);
  /// *position = value.
  void (*set_position)(std::int64_t* position, std::int64_t value, Stream& stream);
  /// Readies the tail of the statistics for a microbatch: no loss yet, and in the `first` one what this
  /// rank asks of all.
  void (*begin_tail)(StepTail* tail, const StepScalars* scalars, bool first, Stream& stream);
  /// Stores the weight of the next microbatch, see open_weight().
  void (*set_weight)(LossWeight* stored, const LossWeight& weight, const StepScalars* scalars,
                     Stream& stream);
  /// *sum += weight->reported * weight->loss.
  void (*add_weighted)(float* sum, const LossWeight* weight, Stream& stream);
  /// Divides f32 gradients by the loss scale.
  void (*unscale)(FlatSpan gradients, const StepScalars* scalars, Stream& stream);
  /// Adds kUnsentGradients to the loss of `tail` unless *nonfinite is 0.
  void (*poison)(StepTail* tail, const std::int64_t* nonfinite, Stream& stream);
  /// Take the time before and after a wait for communication; on the device, so that recordings take it too.
  void (*begin_wait)(StepScalars* scalars, Stream& stream);
  void (*end_wait)(StepScalars* scalars, Stream& stream);
  /// Likewise, between two phases.
  void (*end_phase)(StepScalars* scalars, StepPhase ended, Stream& stream);
  /// Starts a round with this rank's vote, which is NaN after a failure. Null on CPUs.
  void (*vote)(Confirmation* confirmation, int ranks, const StepScalars* scalars, Stream& stream) = nullptr;
  /// *skip = kSkipFailed if the stream has failed or a vote is missing. Null on CPUs.
  void (*check_votes)(const Confirmation* confirmation, std::int32_t* skip, Stream& stream) = nullptr;
  /// Norm, loss, the decision to skip, the clip factor, the next loss scale, from sums over all ranks.
  /// `squares`: two doubles that add up to the gradients' squares. On a GPU, sets kSkipFailed if the stream
  /// has failed or a vote is missing.
  void (*finish)(StepScalars* scalars, const double* squares, const StepTail* tail,
                 const Confirmation* confirmation, const StepRule& rule, Stream& stream);
  /// state = (1 - share) state + share * mean of statistics, element by element, unless skipped.
  void (*update_state)(FlatSpan state, FlatSpan statistics, FlatSpan shares, const StepScalars* scalars,
                       Stream& stream);
  /// average = decay * average + (1 - decay) values, unless skipped.
  void (*update_average)(FlatSpan average, FlatSpan values, const EmaRule& rule, const StepScalars* scalars,
                         Stream& stream);
  /// See count_update().
  void (*count)(AppliedUpdates* applied, const StepScalars* scalars, Stream& stream);
  /// Between ranks that decide for themselves: before the sum of their tails, and after it (see rules.h).
  void (*report)(StepTail* tail, const StepScalars* scalars, Stream& stream);
  void (*agree)(StepScalars* scalars, const StepTail* tail, float mean, Stream& stream);
  /// values = keep * values + (1 - keep) * mixed, unless a number was not finite.
  void (*mix)(FlatSpan values, FlatSpan mixed, float keep, const StepScalars* scalars, Stream& stream);
  /// Copies the scalars to staging memory.
  void (*read)(const StepScalars* scalars, StepScalars* host, Stream& stream);
  /// Clears `skip`.
  void (*acknowledge)(StepScalars* scalars, Stream& stream);
  /// Runs host work that keeps count of what the stream does: in stream order where work is done by the host,
  /// at once where it is enqueued by the host.
  void (*note)(Stream& stream, std::function<void()> work);
};

}  // namespace lockstep::trainer
