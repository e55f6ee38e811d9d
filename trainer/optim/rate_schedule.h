// The learning rate as a function of the step: a warm-up from 0 to the peak, then a decay shape. The peak may
// be scaled with the global batch (Goyal et al., "Accurate, Large Minibatch SGD", 2017: linear; Krizhevsky,
// 2014: square root).
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "core/config/options.h"
#include "core/config/registry.h"

namespace lockstep::trainer {

/// The shape after warm-up: the factor of the peak when `step` of the `steps` after warm-up are done.
using RateShape = std::function<double(std::int64_t step, std::int64_t steps)>;

/// constant, step, cosine, linear, wsd, and plateau, which is constant here (plateau.h).
[[nodiscard]] const Registry<RateShape>& rate_shapes();

/// Settings of section "rate": peak, warm-up, scaling rule.
[[nodiscard]] std::span<const Setting> rate_settings();

class RateSchedule {
 public:
  /// Scales the peak for `global_batch`; `steps` is the whole training, warm-up included. A warm-up that is
  /// longer takes a tenth of it.
  RateSchedule(const Options& settings, std::unique_ptr<RateShape> shape, std::int64_t global_batch,
               std::int64_t steps);
  /// The rate of update number `step` (from 0). A pure function: resuming needs no state.
  [[nodiscard]] float at(std::int64_t step) const;
  [[nodiscard]] double peak() const noexcept { return peak_; }
  [[nodiscard]] std::int64_t warmup_steps() const noexcept { return warmup_; }
  /// A sentence when the warm-up was shortened; else empty.
  [[nodiscard]] const std::string& note() const noexcept { return note_; }

 private:
  std::unique_ptr<RateShape> shape_;
  double peak_ = 0;
  double start_factor_ = 0;
  std::int64_t warmup_ = 0;
  std::int64_t steps_ = 0;
  std::string note_;
};

/// The schedule that the config names.
[[nodiscard]] RateSchedule make_rate(const Config& config, std::int64_t global_batch, std::int64_t steps);

}  // namespace lockstep::trainer
