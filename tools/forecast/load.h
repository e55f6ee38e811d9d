// What a step of a recipe exchanges, and when: the model's gradients in the buckets of training, each with
// the part of backward after which it is complete. Nothing is computed; the model is planned, not made.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "comm/forecast/wire_shares.h"
#include "core/config/options.h"
#include "tools/forecast/samples.h"
#include "trainer/step/sync_traits.h"

namespace lockstep::trainer {

struct StepLoad {
  struct Sum {
    double ready = 0;  ///< part of backward that is done by then
    comm::WireShares wire;
  };
  std::vector<Sum> sums;  ///< in the order in which they start
  std::int64_t parameters = 0;
  double forward = 0;             ///< part of the compute time of a microbatch
  std::int64_t microbatches = 1;  ///< of a rank in a step
  Rhythm rhythm;
  std::string note;  ///< what was assumed of the samples; empty: nothing
  /// Why `train` would reject the config. A forecast may ask what such a training would cost.
  std::vector<std::string> conflicts;
};

/// The model's shapes follow from its samples. Throws Error as training would.
[[nodiscard]] StepLoad load_of(const Config& config, const GivenSamples& given = {});

}  // namespace lockstep::trainer
