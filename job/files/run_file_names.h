// The names of the files in a run directory. docs/reference/run-files.md describes their contents.
#pragma once

#include <string>

namespace lockstep::trainer {

inline constexpr const char* kConfigFile = "config.yaml";
inline constexpr const char* kMetricsFile = "metrics.jsonl";
inline constexpr const char* kSummaryFile = "summary.json";
inline constexpr const char* kStatusFile = "status.json";
inline constexpr const char* kOutcomeFile = "outcome.json";
inline constexpr const char* kEvaluationFile = "evaluation.json";
inline constexpr const char* kLaunchesFile = "launches.jsonl";
inline constexpr const char* kSamplesFile = "samples.json";
inline constexpr const char* kArrivalsFile = "arrivals.jsonl";
inline constexpr const char* kAllReduceFile = "allreduce.json";
inline constexpr const char* kScriptFile = "script.json";
inline constexpr const char* kDoctorReportFile = "doctor.json";
inline constexpr const char* kCheckpointsDirectory = "checkpoints";
inline constexpr const char* kUsageDirectory = ".usage";
inline constexpr const char* kSurveyFile = ".survey";   ///< the metadata of many data files
inline constexpr const char* kShardsFile = ".shards-";  ///< followed by "data" or "eval"
inline constexpr const char* kClaimFile = ".claim";     ///< the lock of the directory
inline constexpr const char* kRemoteFile = ".remote";   ///< the checkpoints are on another host's disk

// The ranks and their supervisor communicate through these files (launch/relaunch/job_files.h).
inline constexpr const char* kStartsFile = ".starts";
inline constexpr const char* kDoctorVerdictFile = ".doctor";
inline constexpr const char* kSavesFile = ".saves.json";
inline constexpr const char* kRepeatedFile = ".repeated";
/// Files with this prefix exist while a rank may still save after a failure (rescue_token.h).
inline constexpr const char* kRescueTokenPrefix = ".rescue-";

/// The config of the last Slurm job of a run or sweep. The file is hidden so that SWEEP/* lists only runs.
inline constexpr const char* kSubmissionFile = ".submission.yaml";
/// The frozen code of the last Slurm job of a script.
inline constexpr const char* kSubmittedCodeFile = ".submission.code";

inline constexpr const char* kRankLogPrefix = "rank-";

[[nodiscard]] inline std::string rank_log_name(int rank) {
  return kRankLogPrefix + std::to_string(rank) + ".log";
}

/// Returns the name of the config that the Slurm job with the ID `job` trains with.
[[nodiscard]] inline std::string job_config_name(const std::string& job) { return "job-" + job + ".yaml"; }
/// Returns the name of the frozen code that the Slurm job with the ID `job` runs.
[[nodiscard]] inline std::string job_code_name(const std::string& job) { return ".job-" + job + ".code"; }

}  // namespace lockstep::trainer
