// What this process has sent, step by step, for `lockstep scale`. A study sets LOCKSTEP_TRAFFIC to a path,
// to which each rank appends its number. That file has one line per step, with the bytes and the
// nanoseconds on the simulated link alone. Negative bytes mean that some of them were not counted.
#pragma once

#include <atomic>
#include <cstdint>

namespace lockstep::comm {

struct ProcessTraffic {
  std::atomic<std::int64_t> host_bytes{0};  ///< sent by all transports of host memory
  /// The time of a job in which only the simulated link takes any. A message advances its receiver's clock.
  std::atomic<std::int64_t> link_ns{0};
  std::atomic<std::int64_t> computed_ns{0};  ///< the simulated computation that has been enqueued
};
[[nodiscard]] ProcessTraffic& process_traffic() noexcept;

/// Appends a step to this rank's file, if a study has asked for it. One thread at a time.
void log_step_traffic(int rank, std::int64_t bytes);
/// Appends a line to the file at that path plus "time-" and the rank: the nanoseconds of a step that this
/// thread has just waited for, in simulated time (core/device/simulated_time.h), and those of its
/// computation.
void log_simulated_step(int rank);
/// Records, at that path plus "cycle", that the traffic repeats only after this many steps.
void log_traffic_cycle(std::int64_t steps);

}  // namespace lockstep::comm
