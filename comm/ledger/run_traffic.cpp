#include "comm/ledger/run_traffic.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <ranges>

#include "comm/ledger/step_traffic.h"

namespace lockstep::comm {
namespace {

constexpr std::size_t kRememberedSteps = 1024;

bool saves_bytes(double exact_bytes, double sent_bytes) {
  return sent_bytes < (1 - kNegligibleTraffic) * exact_bytes;
}

/// Returns the value that a `share` of the values do not exceed. Evaluations and saves do not change it.
double quantile_of(std::vector<double> values, double share) {
  std::ranges::sort(values);
  return values.at(static_cast<std::size_t>(share * static_cast<double>(values.size() - 1)));
}

std::string saved_time_text(double seconds) {
  if (seconds < 100) return fmt::format("{:.1f} s", seconds);
  if (seconds < 100 * 60) return fmt::format("{:.1f} min", seconds / 60);
  return fmt::format("{:.1f} h", seconds / 3600);
}

}  // namespace

std::string TrafficTotals::text() const {
  if (!saves_bytes(exact_bytes, sent_bytes) && !saves_bytes(1, steady_share))
    return fmt::format("sent {}, where an exact run sends {}", traffic_amount(sent_bytes),
                       traffic_amount(exact_bytes));
  const std::string line = fmt::format("sent {} instead of {} ({:.3g} %)", traffic_amount(sent_bytes),
                                       traffic_amount(exact_bytes), 100 * sent_bytes / exact_bytes);
  if (!saved_s) return line + "; no exact step was timed for comparison";
  return line + fmt::format(", which has {} an estimated {}", *saved_s < 0 ? "cost" : "saved",
                            saved_time_text(std::abs(*saved_s)));
}

std::string TrafficTotals::steady_text() const {
  if (steady_steps < 2 || !saves_bytes(1, steady_share)) return "";
  return fmt::format("in the last {} steps, {} sends {:.3g} % of the bytes", steady_steps, steady_level,
                     100 * steady_share);
}

void RunTraffic::add(double exact_bytes, double sent_bytes) {
  const std::scoped_lock lock(mutex_);
  for (Step* each : {&launch_, &current_}) {
    each->exact_bytes += exact_bytes;
    each->sent_bytes += sent_bytes;
  }
}

void RunTraffic::end_step(const std::string& level) {
  const std::scoped_lock lock(mutex_);
  steps_at_level_ = level == level_ ? steps_at_level_ + 1 : 1;
  level_ = level;
  ++steps_;
  latest_.push_back(current_);
  current_ = {};
  if (latest_.size() > kRememberedSteps) latest_.pop_front();
}

void RunTraffic::set_duration(std::int64_t step, double seconds) {
  const std::scoped_lock lock(mutex_);
  set_time(durations_, step, seconds);
}

void RunTraffic::set_wait(std::int64_t step, double seconds) {
  const std::scoped_lock lock(mutex_);
  set_time(waits_, step, seconds);
}

void RunTraffic::set_time(Measure& measure, std::int64_t step, double seconds) {
  const std::int64_t age = steps_ - step;
  if (step < measure.first_step || age < 0 || age >= std::ssize(latest_)) return;
  Step& timed = *(latest_.rbegin() + age);
  timed.*measure.time = seconds;
  const bool is_exact = timed.exact_bytes > 0 && !saves_bytes(timed.exact_bytes, timed.sent_bytes);
  if (is_exact && measure.exact.size() < kRememberedSteps) measure.exact.push_back(timed);
}

/// Divides the time by which the latest steps are shorter than exact ones by the difference of their bytes.
/// An exact step may also have sent probes.
std::optional<double> RunTraffic::s_per_byte_by(const Measure& measure) const {
  std::vector<double> reduced_s, reduced_bytes;
  for (const Step& each : latest_) {
    const std::optional<double>& seconds = each.*measure.time;
    if (!seconds || !saves_bytes(each.exact_bytes, each.sent_bytes)) continue;
    reduced_s.push_back(*seconds);
    reduced_bytes.push_back(each.sent_bytes);
  }
  if (reduced_s.empty()) return std::nullopt;
  const double typical_s = quantile_of(reduced_s, 0.5), typical_bytes = quantile_of(reduced_bytes, 0.5);
  std::vector<double> ratios;
  for (const Step& each : measure.exact)
    if (saves_bytes(each.sent_bytes, typical_bytes))
      ratios.push_back(((each.*measure.time).value_or(0) - typical_s) / (each.sent_bytes - typical_bytes));
  // The exact steps are few, and the start of the run lengthens some of them.
  return ratios.empty() ? std::nullopt : std::optional(quantile_of(ratios, 0.25));
}

/// Both measures overstate the gain, so it takes the smaller. The exact steps are early ones, whose
/// computation may be slower than later, and the waits omit the cost of encoding.
std::optional<double> RunTraffic::measured_s_per_byte() const {
  const std::optional<double> by_duration = s_per_byte_by(durations_), by_wait = s_per_byte_by(waits_);
  return by_duration && by_wait ? std::min(*by_duration, *by_wait) : by_duration;
}

TrafficTotals RunTraffic::totals() const {
  const std::scoped_lock lock(mutex_);
  TrafficTotals totals = earlier_;
  totals.exact_bytes += launch_.exact_bytes;
  totals.sent_bytes += launch_.sent_bytes;

  // A resumed launch may have no exact step. A measurement then applies to the launches without one.
  if (const std::optional<double> measured = measured_s_per_byte()) totals.s_per_byte = measured;
  if (totals.s_per_byte) {
    const double before_s =
        earlier_.saved_s.value_or(*totals.s_per_byte * (earlier_.exact_bytes - earlier_.sent_bytes));
    totals.saved_s = before_s + *totals.s_per_byte * (launch_.exact_bytes - launch_.sent_bytes);
  }

  const std::int64_t steady_steps =
      std::min<std::int64_t>({steps_ / 4, steps_at_level_, std::ssize(latest_)});
  Step steady;
  for (const Step& each : latest_ | std::views::reverse | std::views::take(steady_steps)) {
    steady.exact_bytes += each.exact_bytes;
    steady.sent_bytes += each.sent_bytes;
  }
  if (steady.exact_bytes > 0) {
    totals.steady_steps = steady_steps;
    totals.steady_level = level_;
    totals.steady_share = steady.sent_bytes / steady.exact_bytes;
  }
  return totals;
}

}  // namespace lockstep::comm
