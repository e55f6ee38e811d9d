#include "analysis/scaling/forecast_text.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "analysis/scaling/tables.h"

namespace lockstep::scaling {

namespace {

/// A smaller gain is within what a forecast errs.
constexpr double kWorthTrying = 1.05;
/// Less than this of a step limits nothing.
constexpr double kFelt = 0.05;

std::string limit_of(const Predicted& point) {
  const std::pair<double, const char*> losses[] = {
      {point.step_ms - point.compute_ms - std::max(point.unexplained_ms, 0.0), "Communication"},
      {point.compute_ms - point.even_ms, "Waiting for stragglers"},
      {point.even_ms - point.step_ms * point.efficiency(), "Slower computation per sample"},
      {point.unexplained_ms, "Measured overhead that the model does not explain"}};
  const auto& [most, cause] =
      *std::ranges::max_element(losses, {}, [](const auto& loss) { return loss.first; });
  if (most < kFelt * point.step_ms && point.efficiency() > 1 - 2 * kFelt) {
    if (point.default_link) return "The bottleneck is unknown, because the network was not measured";
    return speedup_range(point).low < kGoodEfficiency * point.ranks
               ? "The model shows no bottleneck, but its range does not rule one out"
               : "No bottleneck is expected";
  }
  return fmt::format("{} would be the bottleneck in the model{}: {} ms of a {} ms step ({:.0f} %)", cause,
                     point.default_link ? ", whose network was not measured" : "", estimate_text({most}),
                     estimate_text({point.step_ms}), 100 * most / point.step_ms);
}

/// The speed-up over `divisor` with `digits` decimals, and its range if known.
std::string speedup_range_text(const Predicted& point, double divisor, int digits) {
  const std::string value = fmt::format("{:.{}f}", point.speedup / divisor, digits);
  if (!(point.speedup_low > 0)) return value;
  return fmt::format("{} ({:.{}f} to {:.{}f})", value, point.speedup_low / divisor, digits,
                     point.speedup_high / divisor, digits);
}

/// The largest size of the variant that is fastest there, or else of the first one.
const Predicted* last_predicted(const StudyForecast& outlook, Mode mode, bool fastest = false) {
  const Predicted* last = nullptr;
  for (const Predicted& point : outlook.points) {
    const bool is_larger = last == nullptr || point.ranks > last->ranks;
    const bool is_faster = last != nullptr && point.ranks == last->ranks && point.step_ms < last->step_ms;
    if (point.mode == mode && (is_larger || (fastest && is_faster))) last = &point;
  }
  return last;
}

/// Begins each row with the settings of its point, if the study has variants.
template <class Points>
void add_variants(const Points& points, Table& table) {
  if (std::ranges::all_of(points, [](const auto& point) { return point.settings.empty(); })) return;
  table.headers.insert(table.headers.begin(), "settings");
  for (std::size_t i = 0; i < points.size(); ++i)
    table.rows[i].insert(table.rows[i].begin(), points[i].settings);
}

}  // namespace

std::vector<Table> forecast_tables(const StudyForecast& outlook) {
  if (outlook.points.empty()) return {};
  Table table{.title = "Forecast, not measured: " + outlook.machine,
              .headers = {"scaling", "nodes", "ranks", "batch", "step ms", "samples/s", "speed-up vs 1 rank",
                          "efficiency vs 1 rank", "all-reduce wait ms", "algorithm"}};
  for (const Predicted& point : outlook.points)
    table.rows.push_back({mode_name(point.mode), point.nodes > 0 ? std::to_string(point.nodes) : "-",
                          fmt::format("{}", point.ranks), fmt::format("{}", point.batch),
                          estimate_text(inversely_proportional(point.step_ms, speedup_range(point))),
                          samples_per_s_text(proportional(
                              1e3 * static_cast<double>(point.batch) / point.step_ms, speedup_range(point))),
                          speedup_range_text(point, 1, 1), speedup_range_text(point, point.ranks, 2),
                          estimate_text({point.step_ms - point.compute_ms}), point.schedule});
  Table checks{
      .title = "Error of the forecast model on the points that it was fitted to, before its correction",
      .headers = {"scaling", "ranks", "measured step ms", "model step ms", "error %"}};
  for (const CheckedPoint& each : outlook.checks)
    checks.rows.push_back({mode_name(each.mode), std::to_string(each.ranks),
                           estimate_text({each.measured_ms}), estimate_text({each.model_ms}),
                           fmt::format("{:+.1f}", 100 * (each.model_ms / each.measured_ms - 1))});
  add_variants(outlook.points, table);
  add_variants(outlook.checks, checks);
  Table others{.title = "Simulated effect of other settings at the largest number of ranks, without a range",
               .headers = {"setting", "scaling", "relative throughput"}};
  for (const Alternative& each : outlook.alternatives)
    others.rows.push_back({each.settings, mode_name(each.mode), fmt::format("{:.2f}", each.gain)});
  if (checks.rows.empty()) return {table, others};
  return {table, checks, others};
}

std::string forecast_reach(const StudyForecast& outlook, const std::vector<Row>& rows, Mode mode) {
  const Predicted* const last = last_predicted(outlook, mode);
  const Row* const first = forecast_reference(rows, mode);
  if (last == nullptr || first == nullptr) return "";
  int sizes = 0, ranks = 0;
  for (const Row& row : rows) {
    if (row.curve != first->curve) continue;
    ++sizes;
    ranks = row.point->ranks;
  }
  return extrapolation_text(sizes, ranks, last->ranks);
}

std::vector<std::string> forecast_findings(const StudyForecast& outlook, const std::vector<Row>& rows) {
  std::vector<std::string> words = outlook.notes;
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    const Predicted* const last = last_predicted(outlook, mode, true);
    if (last == nullptr) continue;
    std::string reach = forecast_reach(outlook, rows, mode);
    if (!words.empty() && words.back().ends_with(reach)) reach.clear();
    words.push_back(fmt::format(
        "Forecast for {} ranks ({} scaling{}): efficiency {} relative to 1 rank. {}.{}", last->ranks,
        mode_name(mode), last->settings.empty() ? "" : ", fastest with " + last->settings,
        speedup_range_text(*last, last->ranks, 2), limit_of(*last), reach.empty() ? "" : " " + reach));
  }
  return words;
}

std::vector<std::string> forecast_advice(const StudyForecast& outlook) {
  std::vector<std::string> advice;
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    const Predicted* last = last_predicted(outlook, mode);
    const auto best = std::ranges::find(outlook.alternatives, mode, &Alternative::mode);
    if (last == nullptr || best == outlook.alternatives.end()) continue;
    const std::string where = fmt::format("on {} ranks ({} scaling{})", last->ranks, mode_name(mode),
                                          last->settings.empty() ? "" : ", starting from " + last->settings);
    advice.push_back(
        best->gain < kWorthTrying
            ? fmt::format("No setting is expected to gain 5 % or more {}; the best of {} is {}.", where,
                          std::ranges::count(outlook.alternatives, mode, &Alternative::mode), best->settings)
            : fmt::format(
                  "The setting expected to help most {} is {}: {:.2f} times the throughput. This rests "
                  "on simulated throughput only. Measure it, with a target such as --set "
                  "train.until.loss=VALUE to include its effect on convergence.",
                  where, best->settings, best->gain));
  }
  return advice;
}

}  // namespace lockstep::scaling
