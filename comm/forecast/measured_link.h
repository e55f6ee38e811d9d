// Fits a link's latency and bandwidth to the output of `bench allreduce --json`, using the messages that each
// algorithm sends.
#pragma once

#include <string>

#include "comm/autotune/model.h"

namespace lockstep::comm {

struct MeasuredLink {
  Line line;
  double crowding = 0;  ///< see VirtualNetwork; 0 unless one- or two-shot was measured on 3 or more ranks
  double error = 0;     ///< median relative error of the fitted all-reduce times
  int ranks = 0;        ///< in the measurement
};

/// `text` is the content of `file`. Ignores algorithms that send no messages themselves. Throws Fault::config
/// if no measurement remains.
[[nodiscard]] MeasuredLink measured_link(const std::string& text, const std::string& file);

}  // namespace lockstep::comm
