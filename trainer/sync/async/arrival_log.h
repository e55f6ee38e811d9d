// arrivals.jsonl: everything about an asynchronous run that depends on timing
// (docs/reference/synchronisation.md).
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "job/files/line_file.h"
#include "job/files/line_reader.h"
#include "trainer/sync/async/protocol.h"

namespace lockstep::trainer {

/// The log of a run directory; any other path is returned unchanged.
[[nodiscard]] std::string arrival_log_path(const std::string& path);

class ArrivalWriter {
 public:
  /// Continues the log at `step`, discarding what follows the last barrier up to that step.
  ArrivalWriter(const std::string& path, std::int64_t step);
  void update(const Ticket& ticket, std::int64_t staleness, double seconds);
  /// `choices` is a JSON object, or empty.
  void barrier(const AsyncPlan& plan, std::int64_t from, std::int64_t step, const std::string& hash,
               const std::string& choices = "");

 private:
  void put(const std::string& line);

  LineFile file_;
  bool warned_ = false;
};

/// The updates between two barriers.
struct LoggedUpdates {
  std::vector<Ticket> tickets;  ///< in the order of their data
  std::int64_t barrier = 0;
  std::string hash;     ///< of the parameters there
  std::string choices;  ///< a JSON object; empty in the logs of earlier releases
};

/// 'threads was 4 and is now 2' for each value that both JSON objects have, and that differs.
[[nodiscard]] std::string changed_choices(const std::string& logged, const std::string& now);

class ArrivalReader {
 public:
  /// Throws Fault::config unless `path` is a readable regular file.
  explicit ArrivalReader(std::string path);
  /// Reads up to the first barrier after `step`, and returns LoggedUpdates::choices of that or else of the
  /// last one. Throws Fault::config for a line that is not JSON.
  [[nodiscard]] std::string choices_after(std::int64_t step);
  /// The updates from `step` to the next barrier, or none if the log ends before one. `cursor` is the first
  /// unused microbatch. Throws Fault::config if they are malformed or do not fit the plan.
  [[nodiscard]] std::optional<LoggedUpdates> next(const AsyncPlan& plan, std::int64_t step,
                                                  std::int64_t cursor);

 private:
  [[nodiscard]] bool next_line(std::string& text);
  void require(bool holds, const std::string& what) const;
  void check(const LoggedUpdates& updates, const AsyncPlan& plan, std::int64_t cursor) const;

  std::string path_;
  LineReader file_;
  std::int64_t line_ = 0;
};

}  // namespace lockstep::trainer
