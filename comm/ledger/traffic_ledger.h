// Counts the bytes that a rank sends in a step, by their kind and source (step_traffic.h). An *entry* has the
// bytes of one source in one step. Only some steps need to be counted. A source *recurs* if it has had
// several entries and has not ceased; its *period* is the number of steps between them.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "comm/ledger/step_traffic.h"

namespace lockstep::comm {

/// The entries that are kept of a source. Their median ignores a step with an evaluation.
/// python/lockstep/_run/calls/ledger.py repeats it.
inline constexpr std::size_t kKeptEntries = 3;

/// Any threads may call it at the same time. A transfer may end after its step, so an entry can still be
/// changed then. Once the ledger has dropped it, changes have no effect.
class TrafficLedger {
 public:
  using EntryId = std::int64_t;  ///< it is never used again
  struct Bytes {
    double exact = 0;    ///< without a setting
    double counted = 0;  ///< an entry's share of these is sent
  };
  enum class Step { counted, not_counted };

  /// Adds bytes to the entry of a source in this step, and returns the entry.
  EntryId add(std::string_view kind, std::string_view source, Bytes bytes);
  void add_counted(EntryId entry, double bytes);
  /// Sets the share of an entry's counted bytes that is sent, which is 1 at first.
  void set_share(EntryId entry, double share);
  void set_owner(const std::string& source, const std::string& owner);
  /// Ends the step, and returns the entries that it drops. A step without exact bytes is ignored.
  std::vector<EntryId> end_step(Step step);

  /// Returns the entries on which traffic() depends now.
  [[nodiscard]] std::vector<EntryId> recurring_entries() const;
  /// Returns the recurring sources with their bytes per step.
  [[nodiscard]] StepTraffic traffic() const;
  /// Returns a line for the log, or "" if an earlier one still holds. `label` names the setting.
  [[nodiscard]] std::string news(std::string_view label);
  /// Returns whether news() has returned a line.
  [[nodiscard]] bool has_reported() const;

 private:
  using Key = std::pair<std::string, std::string>;  ///< the kind and the source
  struct Entry {
    Bytes bytes;
    double share = 1;

    [[nodiscard]] double sent_bytes() const { return bytes.counted * share; }
  };
  /// The entries of one source in the latest steps that have had it.
  struct History {
    Key key;
    std::deque<EntryId> entries;
    std::int64_t step = 0;  ///< of the last entry
    std::int64_t period = 1;
    std::int64_t missed = 0;  ///< the steps since then that show its absence

    [[nodiscard]] bool recurs() const { return entries.size() > 1 && missed < period; }
  };

  // The caller of these holds the mutex.
  [[nodiscard]] std::vector<EntryId> open_entries() const;
  [[nodiscard]] std::vector<EntryId> file_open_entries();
  [[nodiscard]] SourceTraffic per_step(const History& history) const;
  [[nodiscard]] StepTraffic recurring_traffic() const;

  mutable std::mutex mutex_;
  std::map<EntryId, Entry> entries_;           ///< those of open_ and histories_
  std::map<Key, EntryId> open_;                ///< the entries of this step
  std::vector<History> histories_;             ///< in the order in which the sources have appeared
  std::map<std::string, std::string> owners_;  ///< by source
  EntryId next_entry_ = 0;
  std::int64_t step_ = 1;
  std::int64_t counting_since_ = 1;  ///< all steps from this one on have been counted
  std::optional<double> reported_share_;
};

}  // namespace lockstep::comm
