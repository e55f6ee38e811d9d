// The output of `lockstep check` for configs, model files and scripts: one line per item, then the verdict.
#pragma once

#include <string>

namespace lockstep::check {

/// Exit code for a result that would be wrong although nothing fails.
inline constexpr int kWrongExitCode = 1;

/// One result of the check.
struct Item {
  std::string level;  ///< "warning" and "FAILED" are problems, and "skipped" makes the check incomplete
  std::string topic;  ///< what was checked; may be empty
  std::string text;
  std::string hint = {};
  int exit_code = 0;  ///< of the process whose error the item reports, if any
};

/// Prints items to standard output, and derives the verdict and the exit code from them.
class Report {
 public:
  /// Prints the item at once.
  void add(const Item& item);
  /// Prints the verdict. Returns the exit code of the first error, else 1 if there is a problem, else 0.
  [[nodiscard]] int conclude() const;
  [[nodiscard]] int problems() const noexcept { return problems_; }

 private:
  int problems_ = 0, skipped_ = 0, error_code_ = 0;
};

/// Prints a note if the kernel cannot deny the writes that bypass the redirection of files.
void print_if_unconfined();

/// Prints the report of a script's check, whose items python/lockstep/_run/check/report.py sends. Standard
/// input is a socket with one Item per line, as JSON. The reply to each item is a line with the number of
/// problems so far. An item with the level "verdict" ends the report, and this function then returns the
/// result of Report::conclude(). If the input ends earlier, it prints no verdict and returns 0.
[[nodiscard]] int print_received_items();

}  // namespace lockstep::check
