// Generated datasets, which let a config run in an empty directory.
#pragma once

#include <string>

#include "comm/transport.h"
#include "core/config/options.h"

namespace lockstep::trainer {

/// The file that generate_missing_data() would generate; empty when there is none.
[[nodiscard]] std::string file_to_generate(const Config& config);

/// Collective. If `data.generate` is set and the file in `data.files` is missing, rank 0 generates it while
/// the others wait. Returns a log message on rank 0; empty if nothing was generated.
[[nodiscard]] std::string generate_missing_data(const Config& config, comm::World& world);

}  // namespace lockstep::trainer
