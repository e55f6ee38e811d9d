// Data sets that the program makes itself: a recipe that names one runs in an empty folder.
#pragma once

#include <string>

#include "comm/transport.h"
#include "core/config/options.h"

namespace lockstep::trainer {

/// The file that make_missing_data() would generate; empty when there is none.
[[nodiscard]] std::string file_to_generate(const Config& config);

/// Collective. Makes the file of `data.files` that is missing, on rank 0, when `data.generate` says how;
/// the others wait. Returns what to say of it, on rank 0; empty when nothing was made.
[[nodiscard]] std::string make_missing_data(const Config& config, comm::World& world);

}  // namespace lockstep::trainer
