#include "core/system/slurm_queue.h"

#include <algorithm>
#include <array>

#include "core/system/command_output.h"
#include "core/text.h"

namespace lockstep {

namespace {

/// The word behind `key` in the line that begins with `line`: names that people give stand in other lines.
std::string_view word_after(std::string_view text, std::string_view line, std::string_view key) {
  const std::size_t start = text.find(line);
  if (start == std::string_view::npos) return {};
  text = text.substr(start, text.find('\n', start + 1) - start);
  const std::size_t at = text.find(key);
  if (at == std::string_view::npos) return {};
  text = text.substr(at + key.size());
  return text.substr(0, text.find(' '));
}

/// The rest of the line that begins with `key`.
std::string line_after(std::string_view text, std::string_view key) {
  const std::size_t at = text.find(key);
  if (at == std::string_view::npos) return {};
  text = text.substr(at + key.size());
  return std::string(text.substr(0, text.find('\n')));
}

}  // namespace

bool SlurmRecord::over() const {
  // A job that waits has been requeued: what ran of it has ended.
  constexpr std::array<std::string_view, 11> kOver{"",          "COMPLETED",     "FAILED",  "CANCELLED",
                                                   "TIMEOUT",   "NODE_FAIL",     "PENDING", "PREEMPTED",
                                                   "BOOT_FAIL", "OUT_OF_MEMORY", "DEADLINE"};
  return std::ranges::find(kOver, state) != kOver.end();
}

SlurmRecord read_slurm_record(std::string_view text) {
  SlurmRecord record{std::string(word_after(text, "\n   JobState=", "JobState="))};
  record.id = word_after(text, "JobId=", "JobId=");
  record.reason = word_after(text, "\n   JobState=", " Reason=");
  record.directory = line_after(text, "\n   WorkDir=");
  record.log = line_after(text, "\n   StdOut=");
  record.start = parse_number<std::int64_t>(word_after(text, "\n   StartTime=", "StartTime="));
  record.end = parse_number<std::int64_t>(word_after(text, "\n   StartTime=", " EndTime="));
  return record;
}

std::optional<SlurmRecord> query_slurm_job(const std::string& job, double patience_s) {
  const auto answer =
      command_output({"env", "SLURM_TIME_FORMAT=%s", "scontrol", "show", "job", job}, patience_s);
  if (!answer) return std::nullopt;
  if (answer->exit_code == 0) return read_slurm_record(answer->text);
  if (answer->text.find("Invalid job id") != std::string::npos) return SlurmRecord{};
  return std::nullopt;
}

}  // namespace lockstep
