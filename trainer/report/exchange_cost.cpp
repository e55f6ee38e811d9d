#include "trainer/report/exchange_cost.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <utility>

namespace lockstep::trainer {

namespace {

/// Of the time: what exchanges may take.
constexpr double kWorth = 0.1;
/// Enough to measure by.
constexpr std::int64_t kExchanges = 3, kSteps = 12;

}  // namespace

/// exchange_s <= kWorth * (period * step_s + exchange_s).
std::int64_t suggested_period(const ExchangeCost& cost) {
  if (cost.step_s <= 0) return 1;
  const double period = cost.exchange_s * (1 - kWorth) / (kWorth * cost.step_s);
  constexpr double kRounding = 1e-6;
  return std::max<std::int64_t>(1, static_cast<std::int64_t>(std::ceil(period - kRounding)));
}

std::string exchange_text(const ExchangeCost& cost, std::int64_t period) {
  const double each = cost.step_s + cost.exchange_s / static_cast<double>(period);
  return fmt::format(
      "a synchronisation takes {:.1f} ms and a step {:.1f} ms: with sync.period={} synchronisation takes "
      "{:.0f} % of the time, and training is {:.1f} times as fast as when synchronising in every step; "
      "suggested: sync.period={}, the shortest period with at most {:.0f} % overhead",
      1e3 * cost.exchange_s, 1e3 * cost.step_s, period, 100 * (1 - cost.step_s / each),
      (cost.step_s + cost.exchange_s) / each, suggested_period(cost), 100 * kWorth);
}

/// The last rank to come waits for the exchange alone, and for what it waits for in any step: shortest waits
/// are compared with each other, since the mean holds waits for slow ranks.
ExchangeCost ExchangeMeter::measured(comm::Control& control) const {
  const std::int64_t between = steps_ - exchanges_;
  const double waited = between > 0 ? waited_between_s_ / static_cast<double>(between) : 0;
  const double step_s = control.maximum(computed_s_ / static_cast<double>(steps_) + waited);
  return {.step_s = step_s,
          .exchange_s = std::max(0.0, -control.maximum(shortest_between_ - shortest_exchange_))};
}

std::string ExchangeMeter::note(const Step& step, comm::Control& control) {
  if (period_ == 0 || control.size() == 1) return {};
  if (!std::exchange(warm_, warm_ || step.exchanged)) return {};
  ++steps_;
  computed_s_ += step.seconds - step.waited_s;
  if (!step.exchanged) {
    const bool first = steps_ - exchanges_ == 1;
    shortest_between_ = first ? step.waited_s : std::min(shortest_between_, step.waited_s);
    waited_between_s_ += step.waited_s;
    return {};
  }
  shortest_exchange_ = exchanges_ == 0 ? step.waited_s : std::min(shortest_exchange_, step.waited_s);
  if (++exchanges_ < kExchanges || steps_ < kSteps) return {};
  return exchange_text(measured(control), std::exchange(period_, 0));
}

}  // namespace lockstep::trainer
