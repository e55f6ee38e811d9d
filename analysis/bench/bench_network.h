// Measures the communication costs that a forecast needs, on the device and transport of a config: the engine
// of `lockstep bench network`. In a swap, two ranks send each other one message at the same time.
#pragma once

#include <map>
#include <string>
#include <utility>
#include <vector>

#include "comm/transport.h"
#include "core/config/options.h"
#include "job/report/json_fields.h"

namespace lockstep::bench {

struct LinkTimes {
  std::vector<std::pair<double, double>> swaps;  ///< (bytes, seconds) by ascending size; empty: no such link
  double gap_s = 0;                              ///< cost of each additional small message in a swap
  int sharing = 1;                               ///< ranks that used one node's link at the same time
};

struct NetworkTimes {
  int ranks = 1, nodes = 1;
  int ranks_per_node = 1;  ///< on the fullest node
  LinkTimes inside, across;
  double all_reduce_s = 0;    ///< of a few bytes over all ranks
  double add_s_per_byte = 0;  ///< of reducing received data
  /// By compressor: encoding and decoding, per uncompressed byte.
  std::map<std::string, double> encode_s_per_byte;
};

/// Collective; blocks for up to a few seconds. All ranks get the same result.
[[nodiscard]] NetworkTimes bench_network(const Config& config, comm::World& world);

void list_fields(trainer::JsonFields& field, NetworkTimes& self);

struct TimedSize {
  double bytes = 0, seconds = 0;
};
/// The cost of a byte without fixed costs such as kernel launches. The mean of `large` if noise hides the
/// slope.
[[nodiscard]] double marginal_s_per_byte(const TimedSize& small, const TimedSize& large);

}  // namespace lockstep::bench
