// The notes of a Forecaster.
#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>

#include "analysis/forecast/fit.h"
#include "analysis/scaling/study_forecast.h"
#include "comm/link_text.h"

namespace lockstep::forecast {

/// Compute time, jitter and contention come from the checked points, so only the held-out point is a test.
std::string Forecaster::check_text() const {
  if (checks_.empty()) return "The forecast model was not checked, because only one rank was measured.";
  const PointCheck& worst =
      *std::ranges::max_element(checks_, {}, [](const PointCheck& each) { return std::abs(each.error()); });
  const std::string fit =
      std::abs(worst.error()) <= scaling::kLargestModelError
          ? fmt::format(
                "The forecast model differs by up to {:.1f} % from the {} that it was fitted to, which does "
                "not test its predictions.",
                100 * std::abs(worst.error()), scaling::count_text(std::ssize(checks_), "multi-rank point"))
          : fmt::format(
                "The forecast model cannot explain the measurement on {} ranks: it gives {:.3g} ms per step, "
                "but "
                "{:.3g} ms were measured. The forecast includes the measured difference, but how it grows is "
                "unknown, and the range may not cover it.",
                worst.measured.ranks, 1e3 * worst.simulated.step_s, 1e3 * worst.measured.step_s);
  if (!held_out_) return fit;
  return fmt::format(
      "{} In a single test without the largest size, it predicts the step time on {} ranks from at most {} "
      "with an error of {:+.1f} %.",
      fit, held_out_->measured.ranks,
      scaling::ranks_text(measured_.points[measured_.points.size() - 2].ranks), 100 * held_out_->error());
}

std::string Forecaster::measured_text() const {
  std::vector<std::string> parts;
  const auto& batches = fitted_.curve.points();
  if (batches.size() > 1)
    parts.push_back(
        fmt::format("compute time at per-rank batch sizes {} to {}, of which {:.3g} ms per step are fixed",
                    batches.begin()->first, batches.rbegin()->first, 1e3 * fitted_.curve.fixed_s()));
  else
    parts.push_back(fmt::format("compute time at batch size {}", batches.begin()->first));
  if (fitted_.jitter > 0) parts.push_back(fmt::format("compute jitter of {:.1f} %", 100 * fitted_.jitter));
  if (fitted_.contention != 1)
    parts.push_back(fmt::format("{:.2f} times the compute time with {} ranks on a node", fitted_.contention,
                                fitted_.contending));
  if (link_measured()) parts.push_back("between nodes " + describe_link(fitted_.across));
  if (measured_.network && !measured_.network->inside.swaps.empty())
    parts.push_back("within a node " + describe_link(fitted_.inside));
  if (measured_.network && measured_.network->all_reduce_s > 0)
    parts.push_back(fmt::format("a fixed cost of {:.0f} us per all-reduce", 1e6 * fitted_.collective_s));
  return fmt::format("Measured for the forecast: {}.", fmt::join(parts, "; "));
}

std::vector<std::string> Forecaster::assumptions(const std::vector<ForecastRow>& rows) const {
  std::vector<std::string> assumed;
  const int per_node = overrides_.ranks_per_node.value_or(fitted_.ranks_per_node);
  const MeasuredPoint& largest = measured_.points.back();
  if (std::ranges::max(rows, {}, &ForecastRow::nodes).nodes > 1) {
    const char* why = overrides_.across    ? "as specified"
                      : largest.nodes == 1 ? "a default, because the measurement used one node"
                                           : "a default, because the network was not calibrated";
    if (overrides_.across || !link_measured())
      assumed.push_back(fmt::format("a link of {} between nodes ({})",
                                    describe_link(overrides_.across.value_or(fitted_.across)), why));
    assumed.push_back(overrides_.fabric == "full" ? "full bisection bandwidth"
                                                  : "the fabric " + overrides_.fabric);
  }
  if (per_node > 1 && (overrides_.inside || !measured_.network || measured_.network->inside.swaps.empty()))
    assumed.push_back(
        fmt::format("a link of {} within a node", describe_link(overrides_.inside.value_or(fitted_.inside))));
  if (largest.nodes == 0)
    assumed.push_back(
        fmt::format("{} per node in the measurement", scaling::ranks_text(fitted_.ranks_per_node)));
  if (per_node > fitted_.ranks_per_node && !other_compute())
    assumed.push_back(
        fmt::format("{} ranks on a node compute as fast as {}", per_node, fitted_.ranks_per_node));
  if (std::ranges::any_of(rows, &ForecastRow::encoding_unknown))
    assumed.emplace_back("encoding and decoding add nothing to the compute time");
  if (overrides_.node_flops)
    assumed.push_back(fmt::format("{:.4g} TFLOP/s per node", *overrides_.node_flops / 1e12));
  if (overrides_.compute_s)
    assumed.push_back(fmt::format("{:.4g} ms of compute per step", 1e3 * *overrides_.compute_s));
  if (overrides_.jitter || fitted_.jitter == 0)
    assumed.push_back(fmt::format("compute jitter of {:.1f} %", 100 * overrides_.jitter.value_or(0)));
  const std::int64_t smallest = fitted_.curve.points().begin()->first,
                     most = fitted_.curve.points().rbegin()->first;
  if (std::ranges::min(rows, {}, &ForecastRow::own_batch).own_batch < smallest)
    assumed.push_back(fmt::format("compute time falls linearly below batch size {}", smallest));
  if (std::ranges::max(rows, {}, &ForecastRow::own_batch).own_batch > most)
    assumed.push_back(fmt::format("compute time grows linearly above batch size {}", most));
  if (std::ranges::max(rows, {}, &ForecastRow::ranks).ranks > largest.ranks)
    assumed.emplace_back("the file system supplies data to each rank as fast as in the measurement");
  if (std::ranges::any_of(measured_.points,
                          [](const MeasuredPoint& point) { return point.uncertainty == 0; }))
    assumed.emplace_back("step times without a confidence interval are representative");
  return assumed;
}

std::vector<std::string> Forecaster::notes(const std::vector<ForecastRow>& rows) const {
  if (measured_.points.empty() || rows.empty()) return {};
  std::vector<std::string> notes{measured_text()};
  if (const std::vector<std::string> assumed = assumptions(rows); !assumed.empty())
    notes.push_back(fmt::format("Assumed, not measured: {}.", fmt::join(assumed, "; ")));
  if (std::ranges::any_of(rows, [&](const ForecastRow& row) { return uses_default_link(row); }))
    notes.push_back(fmt::format("The range covers links down to {}. Measure on two nodes, or use --link.",
                                describe_link(comm::parse_link(kSlowLink))));
  notes.push_back(check_text());
  return notes;
}

}  // namespace lockstep::forecast
