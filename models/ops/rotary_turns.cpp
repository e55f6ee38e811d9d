#include "models/ops/rotary_turns.h"

#include <cmath>

namespace lockstep::models {

RotaryTable rotary_turns(const RotaryPositions& op, std::int64_t positions) {
  RotaryTable turns;
  for (std::int64_t position = 0; position < positions; ++position) {
    for (std::int64_t i = 0; i < op.turning; i += 2) {
      const double power = static_cast<double>(i) / static_cast<double>(op.turning);
      const double angle = static_cast<double>(position) / std::pow(static_cast<double>(op.base), power);
      turns.cosine.push_back(static_cast<float>(std::cos(angle)));
      turns.sine.push_back(static_cast<float>(std::sin(angle)));
    }
  }
  return turns;
}

}  // namespace lockstep::models
