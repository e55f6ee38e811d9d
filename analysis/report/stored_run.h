// Reads the state of a run from its directory, for `lockstep watch`, `lockstep report` and scaling studies.
// Missing and damaged files, as after a killed run, leave their fields unknown.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "job/report/run_files.h"

namespace lockstep::report {

/// What `lockstep run` records about a script in script.json and summary.json. Unknown fields are empty or 0.
struct ScriptRecord {
  std::vector<std::string> command;
  std::string torch;    ///< version
  std::string device;   ///< of the optimizer's parameters: "cpu", "cuda"
  std::string backend;  ///< of the default process group on that device
  int ranks = 0;
  int threads = 0;                     ///< intra-op threads of rank 0
  std::vector<double> input_elements;  ///< of rank 0's model, in each of a few early steps
  std::vector<std::vector<std::int64_t>> parameter_shapes;  ///< of its DDP models, with --steps
};

struct StoredRun {
  trainer::RunOutcome outcome;
  std::optional<trainer::RunSummary> summary;  ///< may be that of an earlier launch
  trainer::LiveStatus status;
  std::optional<ScriptRecord> script;  ///< empty for `lockstep train`
  std::int64_t restarts = 0;           ///< the number of launches after the first
  /// The steps of a script's training before its last launch, if it has resumed from a known step.
  std::int64_t earlier_steps = 0;
};

/// Returns whether training, or a Slurm job for it, has started in `directory`.
[[nodiscard]] bool is_run_directory(const std::string& directory);

/// Reads everything except the logs, so its time does not depend on the length of the run.
[[nodiscard]] StoredRun read_stored_run(const std::string& directory);

/// Returns the distinct warnings that `lockstep run` has printed on any rank, sorted.
[[nodiscard]] std::vector<std::string> logged_warnings(const std::string& directory);

/// A warning about a common mistake of a script (python/lockstep/_run/supervision/mistakes.py).
struct ScriptMistake {
  std::string problem;
  std::string place;  ///< "train.py:12: torch.save(state, path)"
  std::string hint;
};

/// Returns the distinct mistakes that any rank has logged. Scripts make their mistakes early, so it reads
/// only the start of each log, and 16 MiB in total.
[[nodiscard]] std::vector<ScriptMistake> logged_mistakes(const std::string& directory);

}  // namespace lockstep::report
