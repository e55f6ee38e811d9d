// Predicts the step time at any number of ranks: simulates the transfers that the synchronisation rule
// declares (comm/forecast), overlapped with computation of known duration. fit.h derives the machine from
// measurements.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "analysis/forecast/calibration.h"
#include "analysis/forecast/load.h"
#include "analysis/scaling/study_forecast.h"
#include "comm/bench/bench_allreduce.h"
#include "core/error.h"

namespace lockstep::forecast {

/// weak: constant work per rank; strong: constant total work.
using Scaling = scaling::Mode;

/// The simulated cluster.
struct Machine {
  comm::Line across;  ///< inter-node link, shared by the ranks of a node
  comm::Line inside;  ///< intra-node link
  int ranks_per_node = 1;
  std::string fabric = "full";  ///< with settings: "fat_tree:leaf=32,oversubscription=2"
  double add_s_per_byte = 0;    ///< cost of reducing received data
  double crowding = 0;          ///< see comm::VirtualNetwork
  double compute_s = 0;         ///< compute time of one rank for StepLoad::batch
  double jitter = 0;            ///< relative standard deviation of a rank's compute time
  Scaling scaling = Scaling::weak;

  comm::MessageCosts across_costs = {}, inside_costs = {};
  double collective_s = 0;  ///< fixed cost of an all-reduce, in addition to its messages
  std::map<std::string, double> encode_s_per_byte = {};  ///< see NetworkTimes
  ComputeCurve curve = {};              ///< how compute time varies with the batch size; empty: in proportion
  std::optional<double> backward = {};  ///< its fraction of the compute time; none: by FLOPs
  double prediction_s = 0;  ///< what a rule's weight prediction adds to a step, beyond `compute_s`
  double contention = 1;    ///< factor of the compute time when `contending` or more ranks share a node
  int contending = 2;

  [[nodiscard]] comm::VirtualNetwork network(int ranks) const;
};

struct ForecastRow {
  int ranks = 1;
  std::string schedule;   ///< empty for one rank
  double step_s = 0;      ///< mean over one period of the synchronisation rule
  double compute_s = 0;   ///< of the slowest rank
  double exposed_s = 0;   ///< the rest of the step: communication that compute does not hide
  double speedup = 1;     ///< throughput relative to one rank
  double efficiency = 1;  ///< speedup / ranks
  int nodes = 1;
  int workers = 1;                           ///< ranks other than dedicated parameter servers
  std::int64_t batch = 0;                    ///< global
  std::int64_t own_batch = 0;                ///< of the busiest rank
  double even_s = 0;                         ///< compute time without jitter
  double communication_s = 0;                ///< per step, hidden or exposed
  double unexplained_s = 0;                  ///< part of exposed_s that was measured but is not simulated
  double speedup_low = 0, speedup_high = 0;  ///< 0: no range
  bool encoding_unknown = false;             ///< the compressor was not timed
  std::string level = {};                    ///< that compress.name=auto is expected to select
};

/// Which all-reduce algorithms to report.
struct ScheduleChoice {
  std::vector<std::string> names;  ///< with settings ("ring:segment=65536"); empty: all that send messages
  bool all = false;                ///< false: only the fastest
  bool configured = false;         ///< instead, the one that training would use
};

/// The ranks that share the batch: all but dedicated parameter servers.
[[nodiscard]] int workers_of(const Config& config, int ranks);
/// The all-reduce algorithm that training would use. One that sends no messages is simulated by its fallback
/// plan.
[[nodiscard]] comm::BenchSchedule configured_schedule(const StepLoad& load, const Machine& machine,
                                                      int ranks);

/// Sentences on the `rows` that can be trained only with another batch.microbatch.
[[nodiscard]] std::vector<std::string> batch_notes(const StepLoad& load,
                                                   const std::vector<ForecastRow>& rows);
/// Why training is impossible on this number of ranks, if it is.
[[nodiscard]] std::optional<Error> obstacle(const StepLoad& load, Scaling scaling, int ranks);

/// Forecasts a step on `ranks` ranks, fastest algorithm first. Omits algorithms whose plan would take
/// gigabytes (hierarchical with thousands of ranks per node). Throws the obstacle(), and Fault::config for an
/// unknown name or an algorithm that does not support the number of ranks.
[[nodiscard]] std::vector<ForecastRow> forecast(const StepLoad& load, const Machine& machine, int ranks,
                                                const ScheduleChoice& choice = {});

/// Expected maximum of `ranks` independent normal variables, in standard deviations above the mean.
[[nodiscard]] double expected_maximum(int ranks);

}  // namespace lockstep::forecast
