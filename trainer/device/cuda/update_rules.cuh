// Optimizer rules for the GPU update kernel. prepare() runs once per block and may be expensive; numbers_of()
// runs per four elements of one parameter tensor; element() returns the new value.
#pragma once

#include <cstdint>

#include "trainer/device/cuda/slot_tables.h"
#include "trainer/device/optimizer_rules.h"

namespace lockstep::trainer::cuda {

struct Root {
  __host__ __device__ float operator()(float x) const { return sqrtf(x); }
};

struct SgdUpdate {
  SgdRule rule;
  struct Shared {
    SgdNumbers decaying, plain;
  };
  using Numbers = SgdNumbers;
  __device__ Shared prepare(const StepScalars& scalars) const {
    return {sgd_numbers(rule, scalars, true), sgd_numbers(rule, scalars, false)};
  }
  __device__ __forceinline__ const Numbers& numbers_of(const Shared& shared, std::int32_t code) const {
    return code % 2 != 0 ? shared.decaying : shared.plain;
  }
  __device__ __forceinline__ float element(float w, float g, float& first, float& /*second*/,
                                           const Numbers& n) const {
    return sgd_element(w, g, first, n);
  }
};

__device__ inline AdamNumbers adam_numbers_of(const AdamRule& rule, const StepScalars& scalars, bool decays,
                                              std::int64_t missed = 0) {
  const auto t = static_cast<double>(update_number(scalars) - missed);
  return adam_numbers(rule, scalars, pow(rule.beta1, t), pow(rule.beta2, t), decays);
}

/// Uses the parameter's weight decay multiplier and update count, with the unscaled learning rate.
__device__ inline AdamNumbers adam_numbers_of(const AdamRule& rule, const StepScalars& scalars,
                                              const SlotTiles& slot) {
  return with_factors(adam_numbers_of(rule, scalars, slot.decays != 0, slot.missed), 1, slot.decay);
}

struct AdamShared {
  AdamNumbers decaying, plain;
  std::int64_t updates;  ///< count for parameters that missed no step
  float log1, log2;      ///< of the betas
  /// The bias corrections of a parameter that missed steps: 1 / (1 - beta^t).
  __device__ __forceinline__ void correct(AdamNumbers& numbers, std::int64_t missed) const {
    const auto t = static_cast<float>(updates - missed);
    numbers.correction1 = -1.0f / expm1f(t * log1);
    numbers.correction2 = -1.0f / expm1f(t * log2);
  }
};

/// Without bias correction a beta counts as 0.
__device__ inline AdamShared adam_shared(const AdamRule& rule, const StepScalars& scalars) {
  const bool corrects = rule.freeze_steps == 0;
  return {adam_numbers_of(rule, scalars, true), adam_numbers_of(rule, scalars, false), update_number(scalars),
          static_cast<float>(log(corrects ? rule.beta1 : 0.0)),
          static_cast<float>(log(corrects ? rule.beta2 : 0.0))};
}

struct AdamUpdate {
  AdamRule rule;
  using Shared = AdamShared;
  using Numbers = AdamNumbers;
  __device__ Shared prepare(const StepScalars& scalars) const { return adam_shared(rule, scalars); }
  __device__ __forceinline__ const Numbers& numbers_of(const Shared& shared, std::int32_t code) const {
    return code % 2 != 0 ? shared.decaying : shared.plain;
  }
  __device__ __forceinline__ float element(float w, float g, float& first, float& second,
                                           const Numbers& n) const {
    adam_moments(w, g, first, second, n);
    return w - n.rate * adam_direction(w, first, second, n, Root{});
  }
};

struct LarsUpdate {
  LarsRule rule;
  const float* ratios;
  struct Shared {
    StepScalars scalars;
  };
  using Numbers = LarsNumbers;
  __device__ Shared prepare(const StepScalars& scalars) const { return {scalars}; }
  __device__ __forceinline__ Numbers numbers_of(const Shared& shared, std::int32_t code) const {
    return lars_numbers(rule, shared.scalars, ratios[code / 2], code % 2 != 0);
  }
  __device__ __forceinline__ float element(float w, float g, float& first, float& /*second*/,
                                           const Numbers& n) const {
    return lars_element(w, g, first, n);
  }
};

/// moments_kernel has already updated the moments; the direction is recomputed rather than stored.
struct LambUpdate {
  AdamRule rule;
  const float* ratios;
  bool are_stored;  ///< false: it has discarded them
  using Shared = AdamShared;
  using Numbers = AdamNumbers;
  __device__ Shared prepare(const StepScalars& scalars) const { return adam_shared(rule, scalars); }
  __device__ __forceinline__ Numbers numbers_of(const Shared& shared, std::int32_t code) const {
    Numbers numbers = code % 2 != 0 ? shared.decaying : shared.plain;
    numbers.rate *= ratios[code / 2];
    return numbers;
  }
  __device__ __forceinline__ float element(float w, float g, float& first, float& second,
                                           const Numbers& n) const {
    if (!are_stored) adam_moments(w, g, first, second, n);
    return w - n.rate * adam_direction(w, first, second, n, Root{});
  }
};

/// Adds per-parameter learning rate and weight decay multipliers and update counts to a rule. A learning rate
/// multiplier of 0 leaves the parameter and its optimizer state unchanged; so does a step that did not use
/// it.
template <class Rule>
struct Scaled {
  Rule rule;
  const SlotTiles* slots;
  using Shared = typename Rule::Shared;
  struct Numbers {
    typename Rule::Numbers own;
    bool frozen;
  };
  __device__ Shared prepare(const StepScalars& scalars) const { return rule.prepare(scalars); }
  __device__ __forceinline__ Numbers numbers_of(const Shared& shared, std::int32_t code) const {
    const SlotTiles& slot = slots[code / 2];
    typename Rule::Numbers own = rule.numbers_of(shared, code);
    if constexpr (requires { shared.correct(own, slot.missed); }) {
      if (slot.missed != 0) shared.correct(own, slot.missed);
    }
    return {with_factors(own, slot.factor, slot.decay), slot.skipped()};
  }
  __device__ __forceinline__ float element(float w, float g, float& first, float& second,
                                           const Numbers& n) const {
    return n.frozen ? w : rule.element(w, g, first, second, n.own);
  }
};

}  // namespace lockstep::trainer::cuda
