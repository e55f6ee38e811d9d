// The communication of one step: the gradient buckets, each with the fraction of the backward pass after
// which it is ready. The model is only planned, not allocated or run.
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
    double ready = 0;  ///< fraction of the backward pass done when it can start
    comm::WireShares wire;
  };
  std::vector<Sum> sums;  ///< in the order in which they start
  std::int64_t parameters = 0;
  double forward = 0;             ///< forward pass as a fraction of a microbatch's compute time
  std::int64_t microbatches = 1;  ///< per rank and step
  SyncPattern rhythm;
  std::string note;  ///< assumptions about the samples, if any
  /// Reasons why `train` would reject the config. It can still be forecast.
  std::vector<std::string> conflicts;
};

/// The model's shapes follow from its samples. Throws Error as training would.
[[nodiscard]] StepLoad load_of(const Config& config, const GivenSamples& given = {});

}  // namespace lockstep::trainer
