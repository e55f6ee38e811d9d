// Builds the records of metrics.jsonl (docs/reference/run-files.md), so that all log formats report the same
// values.
#pragma once

#include "core/json_text.h"
#include "trainer/report/run_log.h"

namespace lockstep::trainer {

using LogLine = nlohmann::ordered_json;

/// JSON has no NaN or Inf, so these become strings.
[[nodiscard]] LogLine json_number(double value);

/// Whether `step` is logged: every `log_every` steps, plus the first and the last.
[[nodiscard]] bool has_line(std::int64_t step, std::int64_t log_every, const RunFacts& facts);

[[nodiscard]] LogLine step_line(const StepRecord& record, const RunFacts& facts);
[[nodiscard]] LogLine noise_line(std::int64_t step, const NoiseScale& scale);
[[nodiscard]] LogLine evaluation_line(std::int64_t step, const Evaluation& evaluation, bool best);

/// `target` of summary.json, and the line on the terminal.
[[nodiscard]] LogLine target_json(const TargetEnd& target, std::int64_t steps);
[[nodiscard]] std::string target_text(const TargetEnd& target);

}  // namespace lockstep::trainer
