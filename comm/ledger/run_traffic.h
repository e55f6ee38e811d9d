// Adds up the bytes of a whole run, and estimates the time that sending fewer has saved. Unlike
// traffic_ledger.h, it counts every call, also those of the start and those that do not recur.
#pragma once

#include <cstdint>
#include <deque>
#include <mutex>
#include <optional>
#include <string>
#include <vector>

namespace lockstep::comm {

/// The figures of all launches of a run so far.
struct TrafficTotals {
  double exact_bytes = 0;  ///< without a setting
  double sent_bytes = 0;
  /// The time that one byte less saves, and the time saved. They are empty until both kinds of steps are
  /// timed.
  std::optional<double> s_per_byte = {}, saved_s = {};
  /// The last quarter of the latest launch's steps, and the share of their exact bytes that was sent.
  std::int64_t steady_steps = 0;
  double steady_share = 1;

  /// Returns a text such as "sent 1.2 GB instead of 8 GB (15 %), and 13 % in the last 60 steps; ...".
  [[nodiscard]] std::string text() const;
};

/// Any threads may call it at the same time.
class RunTraffic {
 public:
  /// `earlier` has the totals of the previous launches.
  explicit RunTraffic(const TrafficTotals& earlier = {}) : earlier_(earlier) {}

  /// Adds bytes to the current step. A negative amount corrects an earlier one.
  void add(double exact_bytes, double sent_bytes);
  void end_step();
  /// Sets the duration of a step that has ended. They count from 1, and a GPU reports them late.
  void set_duration(std::int64_t step, double seconds);

  [[nodiscard]] TrafficTotals totals() const;

 private:
  struct Step {
    double exact_bytes = 0, sent_bytes = 0;
    std::optional<double> seconds = {};
  };

  [[nodiscard]] std::optional<double> measured_s_per_byte() const;

  mutable std::mutex mutex_;
  TrafficTotals earlier_;
  Step launch_, current_;
  std::int64_t steps_ = 0;
  std::deque<Step> latest_;      ///< the last one is step `steps_`
  std::vector<double> exact_s_;  ///< the durations of the first steps that have saved nothing
};

}  // namespace lockstep::comm
