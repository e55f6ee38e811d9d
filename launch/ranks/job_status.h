// Decides from the reports of the ranks when a job is over, and with which exit code.
#pragma once

#include <optional>
#include <set>
#include <string>

#include "launch/ranks/messages.h"

namespace lockstep::launch {

class JobStatus {
 public:
  /// Survivors detect a dead rank at once, save a checkpoint and exit. Before MPI has started, they would
  /// wait for run.deadline_s.
  static constexpr double kSurvivors_s = 120;

  explicit JobStatus(int ranks) : ranks_(ranks) {}

  /// The user has sent this signal, so a rank that dies of it needs no explanation.
  void expect_signal(int number) { expected_.insert(number); }
  /// Returns a message for the user, or nothing.
  [[nodiscard]] std::string add(const RankReport& report);

  [[nodiscard]] bool none_started() const { return started_ == 0; }
  [[nodiscard]] bool all_started() const { return started_ >= ranks_; }
  [[nodiscard]] bool all_ended() const { return ended_ >= ranks_; }
  /// How long the remaining ranks may still run after the last report; empty if there is no limit.
  [[nodiscard]] std::optional<double> patience_s() const { return patience_s_; }
  /// That of the first rank that failed, otherwise 75 if one has stopped early, otherwise 0.
  [[nodiscard]] int exit_code() const { return exit_code_; }
  /// The signal that killed that rank, or 0.
  [[nodiscard]] int fatal_signal() const { return fatal_signal_; }

 private:
  int ranks_;
  int started_ = 0;
  int ended_ = 0;
  int exit_code_ = 0;
  int fatal_signal_ = 0;
  std::optional<double> patience_s_;
  std::set<int> expected_;
};

}  // namespace lockstep::launch
