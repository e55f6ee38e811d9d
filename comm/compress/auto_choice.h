// The decision of compress.name=auto, for `lockstep train`, scripts and own loops. A *level* is one of
// kAutoLevels. The caller times steps at the current level, and the decision climbs to the next one while the
// steps wait for the exchange and each level has shortened them.
#pragma once

#include <array>
#include <span>
#include <string>

namespace lockstep::comm {

/// These train like uncompressed gradients, without a warm-up or other learning rates.
inline constexpr std::array<const char*, 3> kAutoLevels{"none", "int8", "int4"};

struct StepTime {
  double step_s = 0;
  double wait_s = 0;  ///< for the exchange, on the rank that waits least, so that a straggler does not count
};

struct CompressorChoice {
  std::string compressor;
  std::string why;  ///< empty while further steps must be timed
};

/// Returns the compressor for the next step, or the final one. Each of `steps` has used the result for the
/// steps before it. Ranks that pass the same times get the same result.
[[nodiscard]] CompressorChoice choose_by_waits(std::span<const StepTime> steps);

}  // namespace lockstep::comm
