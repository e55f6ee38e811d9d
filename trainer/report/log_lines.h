// Builds the records of metrics.jsonl (docs/reference/run-files.md), so that all log formats report the same
// values.
#pragma once

#include "job/report/run_files.h"
#include "trainer/report/run_log.h"

namespace lockstep::trainer {

using LogLine = nlohmann::ordered_json;

/// Whether `step` is logged: every `log_every` steps, plus the first and the last.
[[nodiscard]] bool has_line(std::int64_t step, std::int64_t log_every, const RunFacts& facts);

[[nodiscard]] RunEvent step_line(const StepRecord& record, const RunFacts& facts);

/// "mlp, 1234 parameters, on cpu".
[[nodiscard]] std::string model_text(const RunFacts& facts);
/// The line on the terminal.
[[nodiscard]] std::string target_text(const TargetEnd& target);

}  // namespace lockstep::trainer
