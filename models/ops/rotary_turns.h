// The cosine and sine table of rotary position embeddings (RoPE).
#pragma once

#include <cstdint>
#include <vector>

#include "models/ops/spec.h"

namespace lockstep::models {

/// Cosine and sine of the angle of pair i at position t, at index [t * pairs + i].
struct RotaryTable {
  std::vector<float> cosine, sine;
};
[[nodiscard]] RotaryTable rotary_turns(const RotaryPositions& op, std::int64_t positions);

}  // namespace lockstep::models
