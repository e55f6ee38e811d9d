#include "tools/scaling/forecast_text.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "tools/scaling/tables.h"

namespace lockstep::scaling {

namespace {

/// A smaller gain is within what a forecast errs.
constexpr double kWorthTrying = 1.05;
/// Less than this of a step limits nothing.
constexpr double kFelt = 0.05;

std::string limit_of(const Predicted& point) {
  const double sums = point.step_ms - point.compute_ms, slowest = point.compute_ms - point.even_ms;
  const double most = std::max(sums, slowest);
  if (most < kFelt * point.step_ms) return "No bottleneck is expected";
  return fmt::format("{} would be the bottleneck: {} ms of a {} ms step ({:.0f} %)",
                     sums >= slowest ? "Communication" : "Waiting for stragglers", estimate_text({most}),
                     estimate_text({point.step_ms}), 100 * most / point.step_ms);
}

std::string advice_of(const StudyForecast& outlook, Mode mode) {
  const auto best = std::ranges::find(outlook.alternatives, mode, &Alternative::mode);
  if (best == outlook.alternatives.end()) return "";
  if (best->gain < kWorthTrying)
    return fmt::format(" No setting is expected to gain 5 % or more; the best of {} is {}.",
                       std::ranges::count(outlook.alternatives, mode, &Alternative::mode), best->settings);
  return fmt::format(
      " The setting expected to help most is {}: {:.2f} times the throughput. Check its effect on "
      "convergence.",
      best->settings, best->gain);
}

}  // namespace

std::vector<Table> forecast_tables(const StudyForecast& outlook) {
  if (outlook.points.empty()) return {};
  Table table{.title = "Forecast, not measured: " + outlook.machine,
              .headers = {"scaling", "ranks", "batch", "step ms", "samples/s", "speed-up vs 1 rank",
                          "efficiency vs 1 rank", "all-reduce wait ms", "algorithm"}};
  for (const Predicted& point : outlook.points)
    table.rows.push_back({mode_name(point.mode), fmt::format("{}", point.ranks),
                          fmt::format("{}", point.batch), estimate_text({point.step_ms}),
                          fmt::format("{:.0f}", 1e3 * static_cast<double>(point.batch) / point.step_ms),
                          fmt::format("{:.1f}", point.speedup), fmt::format("{:.2f}", point.efficiency()),
                          estimate_text({point.step_ms - point.compute_ms}), point.schedule});
  Table others{.title = "Expected effect of other settings at the largest number of ranks",
               .headers = {"setting", "scaling", "relative throughput"}};
  for (const Alternative& each : outlook.alternatives)
    others.rows.push_back({each.settings, mode_name(each.mode), fmt::format("{:.2f}", each.gain)});
  return {table, others};
}

std::vector<std::string> forecast_findings(const StudyForecast& outlook) {
  std::vector<std::string> words = outlook.notes;
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    const auto last = std::find_if(outlook.points.rbegin(), outlook.points.rend(),
                                   [&](const Predicted& point) { return point.mode == mode; });
    if (last == outlook.points.rend()) continue;
    words.push_back(
        fmt::format("Forecast for {} ranks ({} scaling): efficiency {:.2f} relative to 1 rank. {}.",
                    last->ranks, mode_name(mode), last->efficiency(), limit_of(*last)));
  }
  return words;
}

std::vector<std::string> forecast_advice(const StudyForecast& outlook) {
  std::vector<std::string> advice;
  for (const Mode mode : {Mode::strong, Mode::weak})
    if (const std::string text = advice_of(outlook, mode); !text.empty()) advice.push_back(text.substr(1));
  return advice;
}

}  // namespace lockstep::scaling
