// The work and communication of one step: the gradient buckets, each with the fraction of the backward pass
// after which it is ready. The model is only planned, not allocated or run.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "analysis/forecast/samples.h"
#include "comm/forecast/wire_shares.h"
#include "comm/message/message_codec.h"
#include "core/config/options.h"

namespace lockstep::forecast {

struct StepLoad {
  struct Sum {
    double ready = 0;  ///< fraction of the backward pass done when it can start
    comm::WireShares wire;
    double exact_bytes = 0;  ///< without compression
  };
  std::vector<Sum>
      sums;  ///< in the order in which they start: the loss and batch statistics, then the buckets
  std::int64_t parameters = 0;
  double forward = 0;           ///< forward pass as a fraction of a microbatch's compute time
  double flops_per_sample = 0;  ///< forward and backward, without recomputation
  std::int64_t batch = 1;       ///< per rank in weak scaling, global in strong scaling
  std::int64_t microbatch = 0;  ///< 0: the batch of a rank
  std::string note;             ///< assumptions about the samples, if any
  /// Reasons why `train` would reject the config. It can still be forecast.
  std::vector<std::string> conflicts;

  /// The synchronisation rule and the all-reduce algorithm depend on the number of ranks.
  std::shared_ptr<const Config> config;
  SlotLayout layout;                  ///< of the trainable parameters
  double buffer_bytes = 0;            ///< of the running statistics
  std::string compressor;             ///< empty: none
  comm::MessagePlan message;          ///< of all parameters; zero under rules that all-reduce gradients only
  bool batch_is_known = true;         ///< false: `batch` is only proportional to that of a script
  std::vector<StepLoad> levels = {};  ///< with compress.name=auto: the lossy ones, the mildest first
};

/// The model's shapes follow from its samples. Throws Error as training would.
[[nodiscard]] StepLoad load_of(const Config& config, const GivenSamples& given = {});
/// For compress.name=auto: the load that `make` gives without compression, with those of the first `levels`
/// of comm::kAutoLevels.
[[nodiscard]] StepLoad load_of_levels(const Config& config, std::size_t levels,
                                      const std::function<StepLoad(const Config&)>& make);
/// Per sample, forward and backward.
[[nodiscard]] double count_flops(const Config& config, std::int64_t microbatch);

}  // namespace lockstep::forecast
