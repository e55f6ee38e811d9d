// A built-in or PyTorch model with trained weights.
#pragma once

#include <functional>
#include <string>

#include "core/config/options.h"
#include "data/loader/loader.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

struct TrainedWeights {
  std::string file;
  std::function<void(const std::string&)> note = {};  ///< receives notes on loading them; may be empty
};

/// `evaluated` is null for prediction. Throws Fault::checkpoint for weights of a different model.
[[nodiscard]] Replica trained_replica(const Config& config, const TrainedWeights& weights,
                                      const data::LoaderSpec& samples, const models::ModuleOptions& options,
                                      const data::DataSource* evaluated = nullptr);

}  // namespace lockstep::trainer
