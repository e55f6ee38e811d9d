// Generated datasets, which let a config run in an empty directory.
#pragma once

#include <string>
#include <vector>

#include "comm/transport.h"
#include "core/config/options.h"

namespace lockstep::trainer {

/// `overrides` for the config `yaml`, plus data.generate=none if they select other data than the config would
/// generate. Then a mistyped or deleted file is an error, also when the run is resumed. Overrides that keep
/// the file's name only move it, and those of data.generate or data.generate_with ask for generated data.
[[nodiscard]] std::vector<std::string> protect_own_data(const std::string& yaml, const std::string& origin,
                                                        std::vector<std::string> overrides);

/// The file that generate_missing_data() would generate; empty when there is none.
[[nodiscard]] std::string file_to_generate(const Config& config);

/// Collective. If `data.generate` is set and the file in `data.files` is missing, rank 0 generates it while
/// the others wait. Returns a log message on rank 0; empty if nothing was generated.
[[nodiscard]] std::string generate_missing_data(const Config& config, comm::World& world);

}  // namespace lockstep::trainer
