// What a run has used of its nodes, in its directory .usage (job/files/README.md).
//
// Each node replaces its own file, so that its last sample survives a kill of any process. The next launch
// merges these files into a line of launches.jsonl.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "job/report/json_fields.h"

namespace lockstep::trainer {

/// The environment variable that identifies `lockstep COMMAND -n N` in all its launches. Its value begins
/// with the Unix time of the command's start.
inline constexpr const char* kCommandVariable = "LOCKSTEP_COMMAND_ID";
/// The environment variable that passes --max-restarts to the ranks that `lockstep COMMAND -n N` has started.
inline constexpr const char* kMaxRestartsVariable = "LOCKSTEP_MAX_RESTARTS";
/// The reason in outcome.json of a stop that the memory monitor has requested.
inline constexpr const char* kMemoryStopReason = "the memory limit";

struct ProcessMemory {
  int process = 0;
  int rank = 0;
  bool worker = false;  ///< the process is a descendant of that rank
  std::int64_t bytes = 0;
};

/// The memory of one node at one time, in bytes.
struct MemorySample {
  double time_s = 0;  ///< Unix time
  std::int64_t step = 0;
  std::string limited_by;  ///< "cgroup", "machine" or "run.memory_gib"
  std::int64_t limit = 0;
  std::int64_t used = 0;  ///< the sum of the following parts and of what other processes use
  std::int64_t ranks = 0, workers = 0, shared = 0;
  std::vector<ProcessMemory> processes;  ///< the largest ones, descending

  [[nodiscard]] std::int64_t other() const { return used - ranks - workers - shared; }
  [[nodiscard]] double fraction() const {
    return limit > 0 ? static_cast<double>(used) / static_cast<double>(limit) : 0;
  }
};

/// The usage of one launch, on one node or on all nodes. For several nodes, the memory is that of the fullest
/// node.
struct UsageRecord {
  std::string launch;   ///< a random ID
  std::string job;      ///< the Slurm job's ID, or empty
  int start = 0;        ///< how often that job had been requeued
  std::string command;  ///< the value of kCommandVariable
  std::string host;
  int nodes = 1, ranks = 0, cores = 0, gpus = 0;  ///< in total
  double began_s = 0;                             ///< Unix time
  double seconds = 0, cpu_s = 0;
  double busy_cores = 0;  ///< the mean number of busy cores since the first step
  /// Unknown unless all nodes have a counter.
  double gpu_energy_j = kNotRecorded, cpu_energy_j = kNotRecorded;
  std::int64_t peak_bytes = 0, available_bytes = 0;  ///< the most that the job has used, and what it may use
  std::int64_t oom_kills_before = 0;                 ///< oom_kill_count() at the start
  bool oom_killed = false;                           ///< a process ended while oom_kill_count() rose
  bool ended = false;  ///< the launch ended normally: it was not killed and has not failed
  MemorySample last;
  std::vector<std::pair<double, std::int64_t>> history;  ///< seconds since `began_s`, and the job's bytes

  [[nodiscard]] bool ran_out_of_memory() const { return !ended && (oom_killed || last.fraction() >= 0.95); }
};
void list_fields(JsonFields& field, UsageRecord& self);

/// Replaces the record of a node, whose lowest rank is `first_rank`. A failure to write, as on a full disk,
/// is ignored.
void write_node_usage(const std::string& run, int first_rank, const UsageRecord& record);
/// Returns the record of `host`, or of the node of rank 0, in the last launch.
[[nodiscard]] std::optional<UsageRecord> read_node_usage(const std::string& run,
                                                         const std::string& host = "");
/// Returns one record per launch, oldest first. Never throws for missing or damaged files.
[[nodiscard]] std::vector<UsageRecord> read_usage(const std::string& run);
/// Moves the records of the previous launch into the log, and returns that launch, if there is one. Call it
/// on rank 0, before any node of a new launch writes.
std::optional<UsageRecord> archive_usage(const std::string& run);

/// Returns the last of `launches`, and those before it that belong to the same Slurm job or the same command.
[[nodiscard]] std::vector<UsageRecord> launches_of_last_job(std::vector<UsageRecord> launches);

}  // namespace lockstep::trainer
