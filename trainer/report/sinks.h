// Log sinks for other tools' formats, each with one registry entry. They receive the same
// events as the main log (run_log.h). A write error never fails the run; it is reported once.
#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "core/config/registry.h"
#include "trainer/report/run_log.h"

namespace lockstep::trainer {

struct SinkContext {
  std::string directory;  ///< the run directory
  std::int64_t log_every = 1;
  /// When this process first accessed the dataset, which is before its logs are opened.
  std::chrono::system_clock::time_point data_opened = std::chrono::system_clock::now();
};

using SinkRegistry = Registry<RunLog, const SinkContext&>;
[[nodiscard]] const SinkRegistry& sinks();
extern const SinkRegistry::Row kTensorboard, kMlperf;

/// The setting run.sinks, whose values are registry entries.
[[nodiscard]] const Setting& sinks_setting();

/// A log that forwards every event to `first` and to the sinks listed in `names`.
[[nodiscard]] std::unique_ptr<RunLog> with_sinks(std::unique_ptr<RunLog> first,
                                                 const std::vector<std::string>& names,
                                                 const SinkContext& place);

}  // namespace lockstep::trainer
