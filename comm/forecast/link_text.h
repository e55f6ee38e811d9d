// Parses link specifications such as "100Gbit,2us".
#pragma once

#include <string>

#include "comm/autotune/model.h"

namespace lockstep::comm {

/// The default latency, typical of MPI on a fast network.
inline constexpr double kDefaultLatency_s = 2e-6;

/// Bandwidth in Kbit, Mbit, Gbit, Tbit or KB, MB, GB, TB per second (powers of 1000), optionally followed by
/// a comma and the latency in ns, us, ms or s. Throws Fault::config for anything else.
[[nodiscard]] Line parse_link(const std::string& text);

}  // namespace lockstep::comm
