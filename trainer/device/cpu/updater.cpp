// Updates on the host: a task per step that walks the slots; loops are vector code.
#include "trainer/device/updater.h"

#include <cmath>
#include <cstddef>
#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "core/cpu_dispatch.h"
#include "core/system/threads.h"
#include "core/vector/vector.h"
#include "models/ops/cpu/parallel.h"
#include "trainer/device/cpu/kernels.h"
#include "trainer/device/cpu/orthogonal.h"

namespace lockstep::trainer {

namespace {

/// The arrays of one slot, and how many steps it missed.
struct SlotArrays {
  std::span<float> values;
  std::span<const float> gradients;
  std::span<float> first, second;
  std::int64_t missed = 0;
  std::span<double> squares = {};
};

struct Root {
  [[gnu::always_inline]] float operator()(float x) const { return std::sqrt(x); }
};

LOCKSTEP_HOT_LOOP
void sgd_loop(const SlotArrays& slot, const SgdNumbers& n) {
  float* const values = slot.values.data();
  const float* const gradients = slot.gradients.data();
  float* const momenta = slot.first.data();
  const std::size_t count = slot.values.size();
  LOCKSTEP_IVDEP
  for (std::size_t i = 0; i < count; ++i) values[i] = sgd_element(values[i], gradients[i], momenta[i], n);
}

LOCKSTEP_HOT_LOOP
void adam_loop(const SlotArrays& slot, const AdamNumbers& n) {
  float* const values = slot.values.data();
  const float* const gradients = slot.gradients.data();
  float* const first = slot.first.data();
  float* const second = slot.second.data();
  const std::size_t count = slot.values.size();
  LOCKSTEP_IVDEP
  for (std::size_t i = 0; i < count; ++i) {
    adam_moments(values[i], gradients[i], first[i], second[i], n);
    values[i] -= n.rate * adam_direction(values[i], first[i], second[i], n, Root{});
  }
}

/// Moments as in Adam; its direction written out, values untouched.
LOCKSTEP_HOT_LOOP
void direction_loop(const SlotArrays& slot, const AdamNumbers& n, std::span<float> update) {
  float* const first = slot.first.data();
  float* const second = slot.second.data();
  const float* const values = slot.values.data();
  const float* const gradients = slot.gradients.data();
  float* const direction = update.data();
  const std::size_t count = slot.values.size();
  LOCKSTEP_IVDEP
  for (std::size_t i = 0; i < count; ++i) {
    adam_moments(values[i], gradients[i], first[i], second[i], n);
    direction[i] = adam_direction(values[i], first[i], second[i], n, Root{});
  }
}

/// Moves the values along the direction of moments that are already updated.
LOCKSTEP_HOT_LOOP
void descent_loop(const SlotArrays& slot, const AdamNumbers& n, float rate) {
  float* const values = slot.values.data();
  const float* const first = slot.first.data();
  const float* const second = slot.second.data();
  const std::size_t count = slot.values.size();
  LOCKSTEP_IVDEP
  for (std::size_t i = 0; i < count; ++i)
    values[i] -= rate * adam_direction(values[i], first[i], second[i], n, Root{});
}

/// In double, in a fixed order.
double squared_norm(std::span<const float> values) {
  constexpr std::size_t kLanes = 8;
  double lanes[kLanes] = {};
  std::size_t i = 0;
  for (; i + kLanes <= values.size(); i += kLanes) {
    for (std::size_t lane = 0; lane < kLanes; ++lane) {
      const double x = static_cast<double>(values[i + lane]);
      lanes[lane] += x * x;
    }
  }
  double sum = 0;
  for (double lane : lanes) sum += lane;
  for (; i < values.size(); ++i) sum += static_cast<double>(values[i]) * static_cast<double>(values[i]);
  return sum;
}

/// The norms of a tensor's values and of `direction`; partial ones in NormPass::measure.
std::pair<double, double> tensor_norms(const SlotArrays& own, std::span<const float> direction,
                                       NormPass pass) {
  if (pass == NormPass::both)
    return {std::sqrt(squared_norm(own.values)), std::sqrt(squared_norm(direction))};
  if (pass == NormPass::measure) {
    own.squares[0] += squared_norm(own.values);
    own.squares[1] += squared_norm(direction);
  }
  return {std::sqrt(own.squares[0]), std::sqrt(own.squares[1])};
}

/// Momentum as in SGD; what is to be made orthogonal is written out.
LOCKSTEP_HOT_LOOP
void momentum_loop(const SlotArrays& slot, const MuonNumbers& n, std::span<float> update) {
  float* const momenta = slot.first.data();
  const float* const gradients = slot.gradients.data();
  float* const direction = update.data();
  const std::size_t count = slot.values.size();
  LOCKSTEP_IVDEP
  for (std::size_t i = 0; i < count; ++i) direction[i] = muon_direction(gradients[i], momenta[i], n);
}

/// Runs an elementwise loop on the threads of the stream.
template <auto kLoop, class Numbers>
void in_parallel(const SlotArrays& slot, const Numbers& numbers) {
  constexpr std::int64_t kElementsPerTask = 32768;
  const models::cpu::Cut parts = models::cpu::cut(std::ssize(slot.values), kElementsPerTask);
  models::cpu::parallel_for(library_threads(), parts.pieces, [&](std::int64_t i) {
    const auto part = [&](auto array) {
      return array.empty() ? array
                           : array.subspan(static_cast<std::size_t>(parts.first(i)),
                                           static_cast<std::size_t>(parts.size(i)));
    };
    kLoop({part(slot.values), part(slot.gradients), part(slot.first), part(slot.second)}, numbers);
  });
}

AdamNumbers numbers_of(const AdamRule& rule, const StepScalars& scalars, const Slot& slot,
                       const SlotArrays& own) {
  const auto t = static_cast<double>(update_number(scalars) - own.missed);
  return adam_numbers(rule, scalars, std::pow(rule.beta1, t), std::pow(rule.beta2, t), slot.decays);
}

class CpuUpdater final : public Updater {
 public:
  CpuUpdater(const SlotLayout& layout, const RateFactors& factors, const MissedSteps& missed)
      : layout_(layout), factors_(factors), missed_(missed) {
    if (factors_.empty()) factors_.assign(layout.slots().size(), 1.0f);
    missed_.resize(layout.slots().size());
  }

  void sgd(const UpdateArrays& arrays, const SgdRule& rule, const StepScalars* scalars,
           Stream& stream) override {
    update(arrays, scalars, stream, [=](const Slot& slot, float factor, const SlotArrays& own) {
      in_parallel<vectorised<sgd_loop>>(
          own, with_factors(sgd_numbers(rule, *scalars, slot.decays), factor, slot.decay_factor));
    });
  }

  void adam(const UpdateArrays& arrays, const AdamRule& rule, const StepScalars* scalars,
            Stream& stream) override {
    update(arrays, scalars, stream, [=](const Slot& slot, float factor, const SlotArrays& own) {
      in_parallel<vectorised<adam_loop>>(
          own, with_factors(numbers_of(rule, *scalars, slot, own), factor, slot.decay_factor));
    });
  }

  void lars(const UpdateArrays& arrays, const LarsRule& rule, const StepScalars* scalars,
            Stream& stream) override {
    update(arrays, scalars, stream, [=](const Slot& slot, float factor, const SlotArrays& own) {
      const float scale = scalars->gradient_scale * scalars->clip_factor;
      LarsRule decayed = rule;
      decayed.decay *= slot.decay_factor;
      const auto [weights, length] = tensor_norms(own, own.gradients, arrays.pass);
      if (arrays.pass == NormPass::measure) return;
      const double ratio = slot.decays ? lars_ratio(weights, length, scale, decayed) : 1.0;
      const LarsNumbers n =
          with_factors(lars_numbers(rule, *scalars, ratio, slot.decays), factor, slot.decay_factor);
      for (std::size_t i = 0; i < own.values.size(); ++i)
        own.values[i] = lars_element(own.values[i], own.gradients[i], own.first[i], n);
    });
  }

  void lamb(const UpdateArrays& arrays, const AdamRule& rule, const StepScalars* scalars,
            Stream& stream) override {
    update(
        arrays, scalars, stream,
        [=, direction = std::vector<float>()](const Slot& slot, float factor, const SlotArrays& own) mutable {
          const AdamNumbers n = with_factors(numbers_of(rule, *scalars, slot, own), 1, slot.decay_factor);
          if (arrays.pass != NormPass::apply) {
            direction.resize(own.values.size());
            vectorised<direction_loop>(own, n, direction);
          }
          const auto [weights, length] = tensor_norms(own, direction, arrays.pass);
          if (arrays.pass == NormPass::measure) return;
          const float rate = scalars->rate * lamb_ratio(weights, length, slot.decays) * factor;
          if (arrays.pass == NormPass::apply) return vectorised<descent_loop>(own, n, rate);
          for (std::size_t i = 0; i < direction.size(); ++i) own.values[i] -= rate * direction[i];
        });
  }

  void muon(const UpdateArrays& arrays, const MuonRule& rule, const StepScalars* scalars,
            Stream& stream) override {
    update(arrays, scalars, stream, [=, this](const Slot& slot, float factor, const SlotArrays& own) {
      if (slot.matrices > 0)
        muon_slot(slot, own, rule,
                  with_factors(muon_numbers(rule, *scalars, slot.decays), factor, slot.decay_factor));
      else if (const auto* adam = std::get_if<AdamRule>(&rule.others))
        vectorised<adam_loop>(
            own, with_factors(numbers_of(*adam, *scalars, slot, own), factor, slot.decay_factor));
      else
        vectorised<sgd_loop>(
            own, with_factors(sgd_numbers(std::get<SgdRule>(rule.others), *scalars, slot.decays), factor,
                              slot.decay_factor));
    });
  }

 private:
  void muon_slot(const Slot& slot, const SlotArrays& own, const MuonRule& rule, const MuonNumbers& n) {
    stored_.resize(own.values.size());
    vectorised<momentum_loop>(own, n, stored_);
    if (slot.storage) {
      canonical_.resize(static_cast<std::size_t>(slot.shape.count()));
      slot.storage->to_canonical(stored_, canonical_);
    }
    std::vector<float>& whole = slot.storage ? canonical_ : stored_;
    const std::int64_t rows = slot.shape[0] / slot.matrices, size = slot.shape.count() / slot.matrices;
    const float reach = muon_reach(rule, rows, size / rows, Root{});
    for (int i = 0; i < slot.matrices; ++i) {
      const auto matrix =
          std::span(whole).subspan(static_cast<std::size_t>(i * size), static_cast<std::size_t>(size));
      orthogonal_.apply(matrix, rows, size / rows, rule.iterations);
    }
    if (slot.storage) slot.storage->to_storage(canonical_, stored_);
    for (std::size_t i = 0; i < stored_.size(); ++i)
      own.values[i] -= n.rate * (reach * stored_[i] + n.decay * own.values[i]);
  }

  template <class UpdateSlot>
  void update(const UpdateArrays& arrays, const StepScalars* scalars, Stream& stream,
              UpdateSlot update_slot) {
    stream.host([this, arrays, scalars, update_slot]() mutable {
      const auto* const used = static_cast<const float*>(arrays.used.data);
      for (std::size_t i = 0; std::cmp_less(i, arrays.used.count); ++i)
        missed_[i] = count_update(arrays.update_counts.as<float>()[i], used[i] != 0, *scalars);
      if (scalars->skip != kSkipNone) return;
      for (std::size_t i = 0; i < factors_.size(); ++i) {
        if (arrays.used.count > 0 && used[i] == 0) continue;
        const Slot& slot = layout_.slots()[i];
        SlotArrays own = arrays_of(slot, arrays, missed_[i]);
        if (arrays.pass != NormPass::both) own.squares = arrays.squares.as<double>().subspan(2 * i, 2);
        if (!arrays.commits) {
          own.first = copy_into(first_, own.first);
          own.second = copy_into(second_, own.second);
        }
        if (factors_[i] != 0) update_slot(slot, factors_[i], own);
      }
    });
    if (arrays.working.count > 0) vector::cast(arrays.values, arrays.working, stream);
  }

  static std::span<float> copy_into(std::vector<float>& scratch, std::span<const float> state) {
    scratch.assign(state.begin(), state.end());
    return scratch;
  }

  static SlotArrays arrays_of(const Slot& slot, const UpdateArrays& arrays, std::int64_t missed) {
    const auto part = [&slot](FlatSpan array) {
      return array.count == 0 ? std::span<float>() : array.part(slot.offset, slot.stored_count).as<float>();
    };
    return {part(arrays.values), part(arrays.gradients), part(arrays.first), part(arrays.second), missed};
  }

  const SlotLayout& layout_;
  RateFactors factors_;
  MissedSteps missed_;
  std::vector<float> first_, second_;  // the state of one slot, in an update that does not commit it
  // Of muon(): an update as the slot is stored, and in canonical order.
  std::vector<float> stored_, canonical_;
  Orthogonal orthogonal_;
};

}  // namespace

std::unique_ptr<Updater> make_cpu_updater(const SlotLayout& layout, Device /*device*/,
                                          const RateFactors& factors, const MissedSteps& missed) {
  return std::make_unique<CpuUpdater>(layout, factors, missed);
}

}  // namespace lockstep::trainer
