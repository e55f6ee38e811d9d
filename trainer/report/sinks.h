// Logs of a run in the forms of other programs, each one file and one row here. They hear what the run's own
// log hears (run_log.h), and none of them can end a run: what cannot be written is said once and left out.
#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "core/config/registry.h"
#include "trainer/report/run_log.h"

namespace lockstep::trainer {

struct SinkPlace {
  std::string directory;  ///< of the run
  std::int64_t log_every = 1;
  /// When this process first accessed the data set, which is before its logs are opened.
  std::chrono::system_clock::time_point data_opened = std::chrono::system_clock::now();
};

using SinkRegistry = Registry<RunLog, const SinkPlace&>;
[[nodiscard]] const SinkRegistry& sinks();
extern const SinkRegistry::Row kTensorboard, kMlperf;

/// `sinks` of section "run", which names rows of the table.
[[nodiscard]] const Setting& sinks_setting();

/// One log that passes everything on to `first` and to the sinks called `names`.
[[nodiscard]] std::unique_ptr<RunLog> with_sinks(std::unique_ptr<RunLog> first,
                                                 const std::vector<std::string>& names,
                                                 const SinkPlace& place);

}  // namespace lockstep::trainer
