// The built-in models on HDF5 datasets.
#pragma once

#include <memory>

#include "trainer/builtin/configured_workload.h"

namespace lockstep::trainer {

/// Also serves other models as their HDF5 data, since the model is built only by make_module(). `config` must
/// outlive the workload.
[[nodiscard]] std::unique_ptr<ConfiguredWorkload> builtin_workload(const Config& config);

}  // namespace lockstep::trainer
