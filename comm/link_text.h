// The time of a message on a link, and specifications of links such as "100Gbit,2us".
#pragma once

#include <string>

namespace lockstep::comm {

/// time = latency_s + bytes * s_per_byte
struct Line {
  double latency_s = 0;
  double s_per_byte = 0;
  [[nodiscard]] double at(double bytes) const noexcept { return latency_s + bytes * s_per_byte; }
};

/// The default latency, typical of MPI on a fast network.
inline constexpr double kDefaultLatency_s = 2e-6;

/// Bandwidth in Kbit, Mbit, Gbit, Tbit or KB, MB, GB, TB per second (powers of 1000), optionally followed by
/// a comma and the latency in ns, us, ms or s. Throws Fault::config for anything else.
[[nodiscard]] Line parse_link(const std::string& text);

}  // namespace lockstep::comm
