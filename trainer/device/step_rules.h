// What a step decides, written once for all devices (nvcc compiles constexpr functions for the GPU too).
#pragma once

#include <cstdint>
#include <limits>

#include "core/device/step_scalars.h"

namespace lockstep::trainer {

/// A value of StepScalars::skip on GPUs: communication has failed on some rank. It is never cleared.
inline constexpr std::int32_t kSkipFailed = 3;

/// The state of a Receipt. A vote is the number of its round, so stale data cannot pass for one.
struct Confirmation {
  double votes = 0;  ///< all-reduced
  double round = 0;
  double expected = 0;
};

/// The position of a replica after its last update. It is kept in stream order, because a step can fail after
/// its update.
struct AppliedUpdates {
  std::int64_t steps = 0;    ///< of the run; 0: this process has made no update
  std::int64_t updates = 0;  ///< that the optimizer's bias correction counts
};

constexpr void count_update(AppliedUpdates& applied, const StepScalars& scalars) {
  if (scalars.skip == kSkipNonfinite || scalars.skip == kSkipFailed) return;
  applied.steps = scalars.step + 1;
  applied.updates = scalars.step + 1 - scalars.idle_steps;
}

/// What ranks ask of each other is one number, exact in f32 for a million of them: every rank that was asked
/// to stop adds the first, rank 0 the second when a checkpoint is due. A number more would cut the sum into
/// other chunks, and so change bits.
inline constexpr float kAskStop = 1;
inline constexpr float kAskSave = 1 << 20;
constexpr bool asks_to_save(float asked) { return asked >= kAskSave; }
constexpr bool asks_to_stop(float asked) { return asked > 0 && asked != kAskSave; }

/// Numbers that travel behind the statistics of normalisation layers, to be summed over ranks.
struct StepTail {
  float loss = 0;
  float asked = 0;
};

/// How the loss scale of f16 moves: it grows after so many finite steps and is halved by an overflow, as in
/// Micikevicius et al., "Mixed Precision Training", ICLR 2018.
struct LossScaling {
  bool dynamic = false;
  float first = 65536;
  std::int32_t grow_after = 2000;
  float least = 1;
  float most = 16777216;  // 2^24
  /// Gradients are divided by the scale before they are exchanged: the state of a compressor, and gradients
  /// in flight, must not depend on it.
  bool unscale_early = false;
};

/// What stays the same from step to step.
struct StepRule {
  double clip_norm = 0;  ///< 0: none
  LossScaling scaling;
};

struct StepOpening {
  std::int64_t step = 0;
  float rate = 0;
  float mean = 1;
  float asks = 0;
  std::int64_t idle_steps = 0;
};

/// Factors of a microbatch's mean loss where some labels do not count (trainer/step/label_counts.h).
struct LossWeight {
  float gradient = 1;  ///< for backward; on the device, times the loss scale
  float reported = 1;  ///< for the logged loss
  float loss = 0;      ///< on the device: the unweighted mean
};

constexpr void open_weight(LossWeight& stored, const LossWeight& weight, const StepScalars& scalars) {
  stored = {weight.gradient * scalars.loss_scale, weight.reported, 0};
}

/// The decay of an exponential moving average (EMA) of the model.
struct EmaRule {
  float decay = 0;  ///< 0: there is none
  bool warmup =
      false;  ///< at most (1 + n) / (10 + n) after n steps, as in TensorFlow's ExponentialMovingAverage
  std::int64_t first_step = 0;

  [[nodiscard]] constexpr float decay_in(std::int64_t step) const {
    const auto n = static_cast<float>(step - first_step);
    const float early = (1 + n) / (10 + n);
    return warmup && early < decay ? early : decay;
  }
};

/// Added to the loss by a rank whose gradients were not finite and so were not compressed. No loss has this
/// value, and a loss that is not finite itself turns it into NaN.
inline constexpr float kUnsentGradients = -std::numeric_limits<float>::infinity();

constexpr void open_step(StepScalars& scalars, const StepOpening& opening) {
  scalars.step = opening.step;
  scalars.idle_steps = opening.idle_steps;
  scalars.rate = opening.rate;
  scalars.mean = opening.mean;
  scalars.gradient_scale = opening.mean / scalars.loss_scale;
  scalars.clip_factor = 1;
  scalars.waited_s = 0;
  for (float& seconds : scalars.phase_s) seconds = 0;
  scalars.asks = opening.asks;
  if (scalars.skip == kSkipOverflow) scalars.skip = kSkipNone;
}

constexpr void add_wait(StepScalars& scalars, std::int64_t now_ns) {
  scalars.waited_s = scalars.waited_s + 1e-9f * static_cast<float>(now_ns - scalars.wait_began_ns);
  scalars.wait_ended_ns = now_ns;
  scalars.phase_began_ns += now_ns - scalars.wait_began_ns;
}

constexpr void add_phase(StepScalars& scalars, StepPhase ended, std::int64_t now_ns) {
  if (ended != StepPhase::none)
    scalars.phase_s[static_cast<int>(ended)] += 1e-9f * static_cast<float>(now_ns - scalars.phase_began_ns);
  scalars.phase_began_ns = now_ns;
}

constexpr bool is_finite(double x) { return x - x == 0; }  // NOLINT(misc-redundant-expression): inf, NaN

constexpr void move_loss_scale(StepScalars& scalars, bool overflow, const LossScaling& scaling) {
  if (overflow) {
    scalars.loss_scale = scalars.loss_scale / 2;
    scalars.good_steps = 0;
  } else if (++scalars.good_steps >= scaling.grow_after) {
    if (scalars.loss_scale * 2 <= scaling.most) scalars.loss_scale = scalars.loss_scale * 2;
    scalars.good_steps = 0;
  }
}

/// `length` is the Euclidean norm of the summed gradients, `tail` the sum over ranks.
constexpr void finish_step(StepScalars& scalars, double length, const StepTail& tail, const StepRule& rule) {
  if (rule.scaling.unscale_early) scalars.gradient_scale = scalars.mean;
  const bool unsent = tail.loss == kUnsentGradients;
  const double norm = length * static_cast<double>(scalars.gradient_scale);
  scalars.gradient_norm = static_cast<float>(norm);
  if (!unsent) scalars.loss = tail.loss * scalars.mean;
  scalars.asked = tail.asked;
  // Sticky: a step enqueued behind a bad one must not move the parameters either.
  if (scalars.skip != kSkipNone) return;
  const bool finite = is_finite(norm) && !unsent;
  const bool finite_loss = unsent || is_finite(static_cast<double>(scalars.loss));
  const bool overflow =
      rule.scaling.dynamic && finite_loss && !finite && scalars.loss_scale > rule.scaling.least;
  if (overflow) {
    scalars.skip = kSkipOverflow;
  } else if (!finite || !finite_loss) {
    scalars.skip = kSkipNonfinite;
    return;
  }
  if (rule.scaling.dynamic) move_loss_scale(scalars, overflow, rule.scaling);
  if (rule.clip_norm > 0 && norm > rule.clip_norm)
    scalars.clip_factor = static_cast<float>(rule.clip_norm / norm);
}

/// What a rank that decides for itself tells the others of its step: a loss that is no number where a
/// gradient was not finite, in this step or an earlier one.
constexpr void report_skip(StepTail& tail, const StepScalars& scalars) {
  if (scalars.skip == kSkipNonfinite) tail.loss = std::numeric_limits<float>::quiet_NaN();
}

/// After finish_step() on this rank's own numbers: `tail` is the sum over ranks, `mean` one over the number
/// of losses in it.
constexpr void agree_step(StepScalars& scalars, const StepTail& tail, float mean) {
  scalars.loss = tail.loss * mean;
  scalars.asked = tail.asked;
  if (scalars.skip != kSkipFailed && !is_finite(static_cast<double>(scalars.loss)))
    scalars.skip = kSkipNonfinite;
}

}  // namespace lockstep::trainer
