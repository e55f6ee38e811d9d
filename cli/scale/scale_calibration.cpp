#include "cli/scale/scale_calibration.h"

namespace lockstep::programs {

bool calibrate(const Rounds& /*rounds*/, const trainer::SignalWatch& signals, const scaling::Study& /*study*/,
               int /*max_ranks*/) {
  return signals.name().empty();
}

}  // namespace lockstep::programs
