// The files of a run directory as structs (docs/reference/run-files.md). Writers and readers share one list
// of fields per struct, in run_files.cpp.
//
// The readers accept the files of any version and of killed runs: a missing or damaged field keeps its
// default, which is NaN, -1 or empty where it means unknown.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "core/error.h"
#include "job/files/run_file_names.h"
#include "job/report/json_fields.h"
#include "job/report/run_status.h"

namespace lockstep::trainer {

/// summary.json, written when a run is done or stopped.
struct RunSummary {
  struct Best {
    std::int64_t step = -1;
    std::string metric;  ///< it is the key of `value`, so neither is read back
    std::optional<double> value;
  };
  struct StepTime {
    double median = kNotRecorded, p95 = kNotRecorded;
  };
  struct Target {
    std::string until;
    bool reached = false;
    std::int64_t step = -1;
    double seconds = kNotRecorded, run_s = kNotRecorded;  ///< with and without start-up
    SpentTime parts = {};
  };
  /// What the audit of a script's compression has found.
  struct Audit {
    std::int64_t steps = 0;
    NamedValues error_shares, lost_weights;  ///< by tensor
    std::string failure;
  };

  /// The bytes of all launches of a script, from comm/ledger/run_traffic.h.
  struct Totals {
    std::int64_t exact_bytes = 0, sent_bytes = 0, steady_steps = 0;
    double steady_share = 1;
    std::optional<double> saved_s;
  };

  std::string status;
  std::int64_t steps = -1, samples = -1;
  std::optional<Audit> audit;
  std::optional<Totals> totals;
  RunFacts facts = {.ranks = -1, .parameters = -1};
  std::optional<double> final_train_loss, noise_scale, compressed_share;
  CompressionLevels compression_levels;
  std::vector<std::string> unused_settings;
  NamedValues eval;
  std::optional<Best> best;
  double samples_per_s = kNotRecorded, mean_samples_per_s = kNotRecorded, exposed_comm_ms = kNotRecorded;
  StepTime step_ms;
  StepPhases phases_ms;  ///< the mean over the ranks and the steps of the last launch
  Verdict verdict;
  std::vector<StragglerCost> stragglers;
  std::int64_t wire_bytes_per_step = -1, wire_bytes_total = -1, restarts = 0, lost_steps = 0;
  double seconds = kNotRecorded, goodput = kNotRecorded, energy_j = kNotRecorded;
  std::string parameter_hash, state_hash, checkpoint;
  std::vector<std::int64_t> staleness_histogram, microbatches_per_rank;
  std::optional<Target> target;
};

/// The launch ID until the ranks have connected and agreed on one. python/lockstep/_launch.py knows it too.
inline constexpr const char* kStartingLaunch = "starting";

/// outcome.json (job/report/outcome_file.h).
struct RunOutcome {
  std::string status;
  std::optional<int> exit_code;  ///< empty while it is running
  std::string reason;            ///< of a failure: "<fault> error: <error>"
  std::string error, hint;
  std::int64_t step = -1;
  std::string checkpoint;
  double save_s = 0;
  std::string launch, failed_host, host, job;
  bool script_exit = false;  ///< the failure is a script's own sys.exit()
};
/// Sets the fields up to `hint`. `where`, such as " [rank 1 on n2]", becomes part of the reason.
[[nodiscard]] RunOutcome failed_outcome(const Error& error, const std::string& where = "");

/// A line of metrics.jsonl.
struct RunEvent {
  struct Bucket {
    int bucket = 0;
    std::string compressor;
    std::int64_t wire_bytes = 0;
    double ratio = 0, encode_ms = 0, wire_ms = 0, decode_ms = 0, exposed_ms = 0;
    std::optional<double> relative_error, cosine, residual_norm;  ///< in sampled steps
  };

  std::string event;  ///< selects which of the following groups are stored
  std::int64_t step = -1;
  double elapsed_s = kNotRecorded;
  // "step"
  double epoch = kNotRecorded, rate = 0, step_ms = kNotRecorded, exposed_comm_ms = 0, data_wait_ms = 0;
  std::optional<double> loss, gradient_norm;
  std::int64_t samples = -1, wire_bytes = 0, staleness = 0;
  bool asynchronous = false, sent = true, agreed = true, bytes_pending = false;
  std::vector<Bucket> compression;
  // "evaluation" and "checkpoint"
  NamedValues eval;
  bool best = false;
  std::string mode;  ///< "max" or "min" for the first of `eval`; empty if known_direction() is right
  std::string path;
  double seconds = kNotRecorded;
  // RunLog::statistic(). Its values are written as fields of the line; a reader declares those that it needs.
  NamedValues values;
  std::optional<double> noise_scale;
  // "throughput", of a script
  double samples_per_step = kNotRecorded, samples_per_s = kNotRecorded;
  // "note"
  std::string text;
};

void list_fields(JsonFields& field, RunSummary& self);
void list_fields(JsonFields& field, RunOutcome& self);
void list_fields(JsonFields& field, RunEvent& self);

/// Whether `directory` has results that only a resumed run may change.
[[nodiscard]] bool holds_run(const std::string& directory);

class RunLock;
/// Makes the run directory (and parents), claims it if asked to, and writes config.yaml into it, unless
/// `resume` finds one there: that describes the checkpoints until the log starts. Empty `wanted`:
/// runs/<name>-<number>, the first number that is free. Throws Fault::config when it cannot be
/// written, or when it holds another run and `resume` is false, and Fault::busy when another job has claimed
/// it.
[[nodiscard]] std::string make_run_directory(const std::string& wanted, const std::string& name, bool resume,
                                             const std::string& resolved_config, RunLock* claim = nullptr);

/// Empty if the run has no summary.
[[nodiscard]] std::optional<RunSummary> read_summary(const std::string& directory);
/// The summary if the run is done, and otherwise an empty one, whose steps and samples are -1.
[[nodiscard]] RunSummary summary_when_done(const std::string& directory);
/// The status is empty if there is no such file.
[[nodiscard]] RunOutcome read_outcome(const std::string& directory, const std::string& file = kOutcomeFile);
/// Calls `use` for each line of metrics.jsonl, or only for those whose event is `only`, which is much faster.
void read_events(const std::string& directory, const std::function<void(const RunEvent&)>& use,
                 const std::string& only = "");
/// How long each checkpoint took to save, oldest first.
[[nodiscard]] std::vector<double> read_save_seconds(const std::string& directory);

/// The keys and values of a resolved config: "train.steps", "15". It is not checked against the schema,
/// because it may come from another version. Empty if it is not valid YAML.
[[nodiscard]] std::map<std::string, std::string> settings_in(const std::string& resolved);
/// The same for the run's config.yaml.
[[nodiscard]] std::map<std::string, std::string> read_settings(const std::string& directory);

}  // namespace lockstep::trainer
