// The files of a run directory through which the ranks and the supervisor communicate
// (docs/reference/run-files.md). NFS caches attributes and directory entries, so files are opened instead of
// examined with stat(), and the directory is listed first. A file that cannot be read counts as missing.
#pragma once

#include <filesystem>
#include <map>
#include <optional>
#include <string>

#include "launch/relaunch/job_machine.h"
#include "launch/relaunch/launch_watch.h"

namespace lockstep::launch {

/// The part of a --checkpoints value before its first component with a wildcard; "." if there is none.
[[nodiscard]] std::string checkpoint_directory(const std::string& pattern);

/// The files that outlive a launch.
class JobFiles {
 public:
  /// `checkpoints` is where a script saves; it is empty for `lockstep train`. Creates the directory, and
  /// forgets that an earlier job repeated itself. Throws Fault::config.
  JobFiles(std::filesystem::path run, std::string checkpoints);

  [[nodiscard]] RunState state() const;
  [[nodiscard]] LaunchCount read_count() const;
  void write_count(const LaunchCount& count) const;
  void remove_rescue_tokens() const;
  /// Removes the last verdict, and returns the options with which `lockstep doctor` writes the next.
  [[nodiscard]] std::vector<std::string> prepare_check() const;
  void read_verdict(LaunchResult& result) const;

 private:
  std::filesystem::path run_;
  std::string checkpoints_;
};

/// The files of one launch. Those of the ranks' wrappers (launch/ranks/job_rank.h) are removed with it.
class LaunchFiles {
 public:
  LaunchFiles(const std::filesystem::path& run, const std::string& job, const std::string& launch);
  ~LaunchFiles();
  LaunchFiles(const LaunchFiles&) = delete;
  LaunchFiles& operator=(const LaunchFiles&) = delete;

  [[nodiscard]] const std::string& exit_file() const noexcept { return exit_file_; }
  [[nodiscard]] LaunchSigns signs() const;
  /// Only a change of the stop file counts, so call this repeatedly for ranks that are still starting.
  /// `signal` is "TERM", "USR1", or empty to repeat only what a wrapper has requested.
  void repeat_stop_request(const std::string& signal) const;
  [[nodiscard]] LaunchResult result(int launcher_code) const;

 private:
  /// Empty until this launch has written .outcome.
  [[nodiscard]] std::map<std::string, std::string> outcome() const;

  std::filesystem::path run_;
  std::string prefix_;  ///< of the names of the wrappers' files
  std::string exit_file_, stop_file_;
  std::string old_outcome_;  ///< the version of the file before the launch
};

/// What the last launch has written to .outcome. The code is 0 if it has recorded none.
[[nodiscard]] LaunchResult recorded_result(const std::filesystem::path& run);

/// Empty unless all of `text` is a non-negative integer.
[[nodiscard]] std::optional<std::int64_t> natural_number(std::string_view text);

}  // namespace lockstep::launch
