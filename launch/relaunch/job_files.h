// The files of a run directory through which the ranks and the supervisor communicate
// (docs/reference/run-files.md). NFS caches attributes and directory entries, so files are opened instead of
// examined with stat(), and the directory is listed first. A file that cannot be read counts as missing.
#pragma once

#include <filesystem>
#include <optional>
#include <string>

#include "launch/relaunch/job_machine.h"
#include "launch/relaunch/launch_watch.h"

namespace lockstep::launch {

/// Returns the part of a --checkpoints value before its first component with a wildcard; "." if there is
/// none.
[[nodiscard]] std::string checkpoint_directory(const std::string& pattern);

/// The files that outlive a launch.
class JobFiles {
 public:
  /// `checkpoints` is where a script saves; it is empty for `lockstep train`. Creates the directory, and
  /// removes an earlier job's record that a launch repeated the previous one. Throws Fault::config.
  JobFiles(std::filesystem::path run, std::string checkpoints);

  [[nodiscard]] RunState state() const;
  [[nodiscard]] LaunchCount read_count() const;
  void write_count(const LaunchCount& count) const;
  void remove_rescue_tokens() const;
  /// Removes the result of the last health check, and returns the options with which `lockstep doctor` writes
  /// a new one.
  [[nodiscard]] std::vector<std::string> prepare_check() const;
  void read_verdict(LaunchResult& result) const;

 private:
  std::filesystem::path run_;
  std::string checkpoints_;
};

/// The files of one launch. The destructor removes the files of the ranks' wrappers
/// (launch/ranks/job_rank.h).
class LaunchFiles {
 public:
  LaunchFiles(const std::filesystem::path& run, const std::string& job, const std::string& launch);
  ~LaunchFiles();
  LaunchFiles(const LaunchFiles&) = delete;
  LaunchFiles& operator=(const LaunchFiles&) = delete;

  [[nodiscard]] const std::string& exit_file() const noexcept { return exit_file_; }
  [[nodiscard]] LaunchSigns signs() const;
  /// Writes `signal` to the stop file, or touches the file if it already has a request. Ranks react only to a
  /// change of the file, so call this repeatedly while they may still be starting. `signal` is "TERM",
  /// "USR1", or empty to repeat only a request that a wrapper has written.
  void repeat_stop_request(const std::string& signal) const;
  [[nodiscard]] LaunchResult result(int launcher_code) const;

 private:
  /// Returns what this launch has written to outcome.json. `code` is the exit code if it has recorded none.
  [[nodiscard]] LaunchResult outcome(int code) const;

  std::filesystem::path run_;
  std::string prefix_;  ///< the start of the names of the wrappers' files
  std::string exit_file_, stop_file_;
  std::string old_outcome_;  ///< the version of the file before the launch
};

/// Returns the result that the last launch has written to outcome.json, with exit code 0 if it has none.
[[nodiscard]] LaunchResult recorded_result(const std::filesystem::path& run);

/// Parses a non-negative integer. Returns nothing if `text` has any other content.
[[nodiscard]] std::optional<std::int64_t> natural_number(std::string_view text);

}  // namespace lockstep::launch
