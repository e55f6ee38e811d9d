// What a step would take at numbers of ranks that nobody has: the recipe's sums in virtual time
// (comm/forecast), overlapped with a backward pass of known length.
#pragma once

#include <string>
#include <vector>

#include "comm/autotune/model.h"
#include "tools/forecast/load.h"

namespace lockstep::trainer {

/// Whether a rank's work stays the same as ranks are added, or that of all ranks together.
enum class Scaling : std::uint8_t { weak, strong };

/// The machine that is asked about.
struct Machine {
  comm::Line across;  ///< the link of a node, which its ranks share
  comm::Line inside;  ///< between ranks of a node
  int ranks_per_node = 1;
  std::string fabric = "full";  ///< with settings: "fat_tree:leaf=32,oversubscription=2"
  double add_s_per_byte = 0;    ///< of summing what arrived
  double crowding = 0;          ///< see comm::VirtualNetwork
  double compute_s = 0;         ///< of a step on one rank
  double jitter = 0;            ///< standard deviation of a rank's compute time, as a part of it
  Scaling scaling = Scaling::weak;
};

struct ForecastRow {
  int ranks = 1;
  std::string schedule;   ///< empty for one rank
  double step_s = 0;      ///< mean over a period of the rule of synchronisation
  double compute_s = 0;   ///< of the slowest rank
  double exposed_s = 0;   ///< waiting for sums
  double speedup = 1;     ///< in samples a second, against one rank
  double efficiency = 1;  ///< speedup / ranks
};

/// Which schedules are told of.
struct ScheduleChoice {
  std::vector<std::string> names;  ///< with settings ("ring:segment=65536"); empty: all that send messages
  bool all = false;                ///< false: the fastest alone
};

/// The step at a number of ranks, with the fastest schedule first. Leaves out schedules whose plan would take
/// gigabytes (hierarchical on nodes of thousands of ranks). Throws Fault::config for what is unknown or does
/// not fit the ranks.
[[nodiscard]] std::vector<ForecastRow> forecast(const StepLoad& load, const Machine& machine, int ranks,
                                                const ScheduleChoice& choice = {});

/// The slowest of `ranks` ranks whose times vary independently and normally: how many standard deviations
/// above the mean it is to be expected.
[[nodiscard]] double expected_maximum(int ranks);

}  // namespace lockstep::trainer
