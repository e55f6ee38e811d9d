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
  /// The steps at the latest level, within the last quarter of the latest launch, and the share of their
  /// exact bytes that was sent.
  std::int64_t steady_steps = 0;
  double steady_share = 1;
  std::string steady_level = {};

  /// Returns a text such as "sent 1.2 GB instead of 8 GB (15 %), which has saved an estimated 3.1 min".
  [[nodiscard]] std::string text() const;
  /// Returns a text such as "in the last 60 steps, int4 sends 13 % of the bytes", or "" if those steps are
  /// too few or exact.
  [[nodiscard]] std::string steady_text() const;
};

/// Any threads may call it at the same time.
class RunTraffic {
 public:
  /// `earlier` has the totals of the previous launches.
  explicit RunTraffic(const TrafficTotals& earlier = {}) : earlier_(earlier) {}

  /// Adds bytes to the current step. A negative amount corrects an earlier one.
  void add(double exact_bytes, double sent_bytes);
  /// `level` names the compressor or the setting that the step has used.
  void end_step(const std::string& level);
  /// Sets the duration of a step that has ended. They count from 1, and a GPU reports them late.
  void set_duration(std::int64_t step, double seconds);
  /// Likewise, the part of that duration in which the step has waited for communication, if it is known.
  void set_wait(std::int64_t step, double seconds);

  [[nodiscard]] TrafficTotals totals() const;

 private:
  struct Step {
    double exact_bytes = 0, sent_bytes = 0;
    std::optional<double> seconds = {}, wait_s = {};
  };
  /// One of the two times of a step, and the first steps with that time that have saved nothing.
  struct Measure {
    std::optional<double> Step::*time;
    std::int64_t first_step = 0;  ///< the earlier ones are not typical
    std::vector<Step> exact = {};
  };

  // The caller of these holds the mutex.
  void set_time(Measure& measure, std::int64_t step, double seconds);
  [[nodiscard]] std::optional<double> s_per_byte_by(const Measure& measure) const;
  [[nodiscard]] std::optional<double> measured_s_per_byte() const;

  mutable std::mutex mutex_;
  TrafficTotals earlier_;
  Step launch_, current_;
  std::int64_t steps_ = 0, steps_at_level_ = 0;
  std::string level_;
  std::deque<Step> latest_;  ///< the last one is step `steps_`
  /// Step 2 still allocates, compiles and rebuilds DDP's buckets, but that hardly changes its wait.
  Measure durations_{&Step::seconds, 3}, waits_{&Step::wait_s, 2};
};

}  // namespace lockstep::comm
