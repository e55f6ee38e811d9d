// What `lockstep run` records about a script in script.json, summary.json and the logs, besides its steps.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

namespace lockstep::report {

/// Empty or 0 where unknown, as after a killed run.
struct ScriptRecord {
  std::vector<std::string> command;
  std::string torch;    ///< version
  std::string device;   ///< of the optimizer's parameters: "cpu", "cuda"
  std::string backend;  ///< of the default process group on that device
  int ranks = 0;
  int threads = 0;                     ///< intra-op threads of rank 0
  bool alone = false;                  ///< several ranks made steps without communication
  std::vector<double> input_elements;  ///< of rank 0's model, in each of a few early steps
  std::vector<std::vector<std::int64_t>> parameter_shapes;  ///< of its DDP models, with --steps
  std::vector<std::string> warnings;  ///< that `lockstep run` printed on any rank, sorted
};

/// Empty unless a script has run in `directory`.
[[nodiscard]] std::optional<ScriptRecord> read_script_record(const std::string& directory);

}  // namespace lockstep::report
