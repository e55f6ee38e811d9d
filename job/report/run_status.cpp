#include "job/report/run_status.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <chrono>
#include <cmath>

#include "core/system/output.h"
#include "job/files/run_file_names.h"
#include "job/report/json_fields.h"

namespace lockstep::trainer {

void LossHistory::add(std::int64_t step, double loss) {
  if (!std::isfinite(loss) || (!points_.empty() && step < points_.back().first + spacing_)) return;
  points_.emplace_back(step, loss);
  if (points_.size() <= kMostPoints) return;
  for (std::size_t i = 0; 2 * i < points_.size(); ++i) points_[i] = points_[2 * i];
  points_.resize(kMostPoints / 2 + 1);
  spacing_ = (points_.back().first - points_.front().first) / (std::ssize(points_) - 1);
}

void list_fields(JsonFields& field, StepPhases& self) {
  LOCKSTEP_FIELDS(data, forward, backward, wait, optimizer, other);
}

static void list_fields(JsonFields& field, SlowLine& self) { LOCKSTEP_FIELDS(file, line, function, ms); }

void list_fields(JsonFields& field, Verdict& self) {
  LOCKSTEP_FIELDS(cause, rank, host, gain, text, remedy, lines, observations);
}

void list_fields(JsonFields& field, StragglerCost& self) { LOCKSTEP_FIELDS(rank, last_in, cost_ms); }

static void list_fields(JsonFields& field, GpuStatus& self) { LOCKSTEP_FIELDS(utilisation, throttled); }

static void list_fields(JsonFields& field, RankStatus& self) {
  LOCKSTEP_FIELDS(rank, host, phases_ms, caused_ms, gpu);
}

static void list_fields(JsonFields& field, LiveStatus::Checkpoint& self) {
  LOCKSTEP_FIELDS(step, path, time_s);
}

void list_fields(JsonFields& field, LiveStatus& self) {
  LOCKSTEP_FIELDS(version, updated_s, step, total_steps, samples_per_s, step_ms, loss, loss_history);
  LOCKSTEP_FIELDS(phases_ms, exposed_comm_ms, wire_bytes_per_step, evaluation_s, checkpoint_s);
  LOCKSTEP_FIELDS(ranks, verdict, checkpoint, deadline_s);
  field.when(self.replicated.has_value(), "replicated", self.replicated);
  field.when(!self.compression_levels.empty(), "compression_levels", self.compression_levels);
}

std::string levels_text(const CompressionLevels& levels) {
  std::string text;
  for (const auto& [step, level] : levels)
    text += (text.empty() ? "" : ", ") + level + " from step " + std::to_string(step);
  return text;
}

std::string slow_lines_text(const Verdict& verdict) {
  std::string text;
  for (const SlowLine& each : verdict.lines) {
    // Python's "<module>" is not a function name.
    const bool named = !each.function.empty() && !each.function.starts_with('<');
    text += fmt::format("{}{}:{}{}, {:.1f} ms per step", text.empty() ? "" : "; ", each.file, each.line,
                        named ? " in " + each.function + "()" : "", each.ms);
  }
  return text;
}

std::string observations_text(const Verdict& verdict) {
  return fmt::format("{}", fmt::join(verdict.observations, "; "));
}

std::string verdict_details(const Verdict& verdict) {
  std::string text;
  if (!verdict.lines.empty())
    text = (verdict.lines.size() == 1 ? ". Slowest line: " : ". Slowest lines: ") + slow_lines_text(verdict);
  return verdict.observations.empty() ? text : text + ". Costly settings: " + observations_text(verdict);
}

std::string verdict_line(const Verdict& verdict) {
  std::string line = verdict.cause + ": " + verdict.text + verdict_details(verdict);
  if (verdict.gain > 0) line += fmt::format(". Possible gain: {:.0f} % of the run time", 100 * verdict.gain);
  return verdict.remedy.empty() ? line : line + ". Remedy: " + verdict.remedy;
}

std::string duration_text(double seconds) {
  const long long whole = std::llround(seconds), minutes = std::llround(seconds / 60);
  if (whole >= 3600) return fmt::format("{}h{:02}m", minutes / 60, minutes % 60);
  return fmt::format("{}m{:02}s", whole / 60, whole % 60);
}

double unix_time_s() {
  return std::chrono::duration<double>(std::chrono::system_clock::now().time_since_epoch()).count();
}

bool write_status(const std::string& directory, const LiveStatus& status) {
  const std::string text =
      JsonFields::write(status).dump(-1, ' ', false, JsonFields::Json::error_handler_t::replace);
  return !replace_file(directory + "/" + kStatusFile, text + "\n");
}

std::optional<LiveStatus> read_status(const std::string& directory) {
  const JsonFields::Json json = read_json_file(directory + "/" + kStatusFile);
  if (!json.is_object() || json.empty()) return std::nullopt;
  LiveStatus status;
  JsonFields::read(json, status);
  return status;
}

}  // namespace lockstep::trainer
