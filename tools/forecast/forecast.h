// Predicts the step time at any number of ranks: simulates the config's all-reduces (comm/forecast),
// overlapped with a backward pass of known duration.
#pragma once

#include <string>
#include <vector>

#include "comm/autotune/model.h"
#include "tools/forecast/load.h"

namespace lockstep::trainer {

/// weak: constant work per rank; strong: constant total work.
enum class Scaling : std::uint8_t { weak, strong };

/// The simulated cluster.
struct Machine {
  comm::Line across;  ///< inter-node link, shared by the ranks of a node
  comm::Line inside;  ///< intra-node link
  int ranks_per_node = 1;
  std::string fabric = "full";  ///< with settings: "fat_tree:leaf=32,oversubscription=2"
  double add_s_per_byte = 0;    ///< cost of reducing received data
  double crowding = 0;          ///< see comm::VirtualNetwork
  double compute_s = 0;         ///< compute time per step on one rank
  double jitter = 0;            ///< relative standard deviation of a rank's compute time
  Scaling scaling = Scaling::weak;
};

struct ForecastRow {
  int ranks = 1;
  std::string schedule;   ///< empty for one rank
  double step_s = 0;      ///< mean over one period of the synchronisation rule
  double compute_s = 0;   ///< of the slowest rank
  double exposed_s = 0;   ///< all-reduce wait that compute does not hide
  double speedup = 1;     ///< throughput relative to one rank
  double efficiency = 1;  ///< speedup / ranks
};

/// Which all-reduce algorithms to report.
struct ScheduleChoice {
  std::vector<std::string> names;  ///< with settings ("ring:segment=65536"); empty: all that send messages
  bool all = false;                ///< false: only the fastest
};

/// Forecasts a step on `ranks` ranks, fastest algorithm first. Omits algorithms whose plan would take
/// gigabytes (hierarchical with thousands of ranks per node). Throws Fault::config for an unknown name or an
/// unsupported number of ranks.
[[nodiscard]] std::vector<ForecastRow> forecast(const StepLoad& load, const Machine& machine, int ranks,
                                                const ScheduleChoice& choice = {});

/// Expected maximum of `ranks` independent normal variables, in standard deviations above the mean.
[[nodiscard]] double expected_maximum(int ranks);

}  // namespace lockstep::trainer
