#include "analysis/forecast/report.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "analysis/scaling/study.h"

namespace lockstep::forecast {

namespace {

double gbit_of(const comm::Line& line) { return 8e-9 / line.s_per_byte; }

double simulated_s(const StepLoad& load, const Machine& machine, int ranks, ScheduleChoice choice) {
  choice.all = false;
  return forecast(load, machine, ranks, choice).front().step_s;
}

double sustained_flops(const StepLoad& load, const ForecastRow& row) {
  return load.flops_per_sample * static_cast<double>(row.batch) / row.step_s;
}

/// "15.1 P"
std::string with_si_prefix(double value) {
  constexpr std::string_view kPrefixes = "kMGTPEZ";
  std::size_t index = 0;
  value /= 1e3;
  for (; value >= 999.5 && index + 1 < kPrefixes.size(); ++index) value /= 1e3;
  return fmt::format("{:.3g} {}", value, kPrefixes[index]);
}

std::string checks_table(const std::vector<PointCheck>& checks) {
  if (checks.empty()) return "";
  std::string text = "\n# error of the model on the points that it was fitted to, before its correction\n";
  text += fmt::format("#{:>6} {:>14} {:>11} {:>10}\n", "ranks", "measured (ms)", "model (ms)", "error (%)");
  for (const PointCheck& each : checks)
    text += fmt::format("{:>7} {:>14.2f} {:>11.2f} {:>+10.1f}\n", each.measured.ranks,
                        1e3 * each.measured.step_s, 1e3 * each.simulated.step_s, 100 * each.error());
  return text;
}

std::string head(const StepLoad& load, const Machine& machine) {
  std::string text = fmt::format("# {} parameters in {}; {} scaling; {:.4g} ms of compute per step\n",
                                 load.parameters, scaling::count_text(std::ssize(load.sums) - 1, "bucket"),
                                 mode_name(machine.scaling), machine.compute_s * 1e3);
  text += fmt::format("# {} per node, inter-node link {}", scaling::ranks_text(machine.ranks_per_node),
                      describe_link(machine.across));
  if (machine.ranks_per_node > 1) text += ", intra-node link " + describe_link(machine.inside);
  text += ", fabric " + machine.fabric + "\n";
  if (!load.note.empty()) text += "# " + load.note + "\n";
  for (const std::string& conflict : load.conflicts)
    text += "# WARNING: `lockstep train` rejects this configuration: " + conflict + "\n";
  return text;
}

std::string links_table(const std::vector<Sensitivity>& links) {
  std::string text = "\n# efficiency (%) at multiples of the inter-node bandwidth\n# ranks";
  for (const double factor : kLinkFactors) text += fmt::format(" {:>9}", fmt::format("{} x", factor));
  text += fmt::format(" {:>11}\n", "no latency");
  for (const Sensitivity& each : links) {
    text += fmt::format("{:>7}", each.ranks);
    for (const double value : each.faster) text += fmt::format(" {:>9.1f}", 100 * value);
    text += fmt::format(" {:>11.1f}\n", 100 * each.no_latency);
  }
  return text;
}

using Json = nlohmann::ordered_json;

Json link_json(const comm::Line& line) {
  return {{"gbit_s", gbit_of(line)}, {"latency_us", line.latency_s * 1e6}};
}

Json rows_json(const StepLoad& load, const std::vector<ForecastRow>& rows) {
  Json all = Json::array();
  for (const ForecastRow& row : rows) {
    all.push_back({{"ranks", row.ranks},
                   {"schedule", row.schedule},
                   {"step_ms", row.step_s * 1e3},
                   {"compute_ms", row.compute_s * 1e3},
                   {"exposed_comm_ms", row.exposed_s * 1e3},
                   {"speedup", row.speedup},
                   {"efficiency", row.efficiency},
                   {"nodes", row.nodes},
                   {"global_batch", load.batch_is_known ? Json(row.batch) : Json()},
                   {"flops_per_s", sustained_flops(load, row)}});
    if (row.speedup_low > 0)
      all.back().update({{"speedup_low", row.speedup_low}, {"speedup_high", row.speedup_high}});
  }
  return all;
}

}  // namespace

Sensitivity sensitivity(const StepLoad& load, const Machine& machine, const ForecastRow& row,
                        const ScheduleChoice& choice) {
  const double base_s = simulated_s(load, machine, row.ranks, choice);
  const auto efficiency = [&](const Machine& other) {
    const double step_s = row.step_s + (simulated_s(load, other, row.ranks, choice) - base_s);
    return row.efficiency * (row.step_s / std::max(row.compute_s, step_s));
  };
  Sensitivity all{.ranks = row.ranks};
  for (const double factor : kLinkFactors) {
    Machine other = machine;
    other.across.s_per_byte /= factor;
    all.faster.push_back(efficiency(other));
  }
  Machine other = machine;
  other.across.latency_s = other.inside.latency_s = 0;
  other.across_costs = other.inside_costs = {};
  all.no_latency = efficiency(other);
  return all;
}

std::string forecast_table(const StepLoad& load, const Machine& machine, const Forecast& forecast) {
  std::string text = head(load, machine);
  const bool ranges =
      std::ranges::any_of(forecast.rows, [](const ForecastRow& row) { return row.speedup_low > 0; });
  text += fmt::format("#{:>6}  {:<26} {:>10} {:>10} {:>10} {:>10} {:>11} {:>10}{}\n", "ranks", "algorithm",
                      "step", "compute", "exposed", "speed-up", "efficiency", "sustained",
                      ranges ? "  range of the" : "");
  text += fmt::format("#{:>6}  {:<26} {:>10} {:>10} {:>10} {:>10} {:>11} {:>10}{}\n", "", "", "(ms)", "(ms)",
                      "(ms)", "", "(%)", "(FLOP/s)", ranges ? "  speed-up" : "");
  for (const ForecastRow& row : forecast.rows)
    text += fmt::format("{:>7}  {:<26} {:>10.2f} {:>10.2f} {:>10.2f} {:>10.1f} {:>11.1f} {:>10}{}\n",
                        row.ranks, row.schedule.empty() ? "-" : row.schedule, row.step_s * 1e3,
                        row.compute_s * 1e3, row.exposed_s * 1e3, row.speedup, 100 * row.efficiency,
                        load.flops_per_sample > 0 ? with_si_prefix(sustained_flops(load, row)) : "-",
                        ranges ? fmt::format("  {:.1f} to {:.1f}", row.speedup_low, row.speedup_high) : "");
  if (!forecast.links.empty()) text += links_table(forecast.links);
  text += checks_table(forecast.checks);
  if (!forecast.notes.empty()) text += '\n';
  for (const std::string& note : forecast.notes) text += "# " + note + "\n";
  return text;
}

std::string forecast_json(const StepLoad& load, const Machine& machine, const Forecast& forecast) {
  Json out{{"parameters", load.parameters},
           {"buckets", load.sums.size() - 1},
           {"note", load.note},
           {"conflicts", load.conflicts},
           {"scaling", mode_name(machine.scaling)},
           {"compute_ms", machine.compute_s * 1e3},
           {"jitter", machine.jitter},
           {"ranks_per_node", machine.ranks_per_node},
           {"link", link_json(machine.across)},
           {"inside", link_json(machine.inside)},
           {"fabric", machine.fabric},
           {"rows", rows_json(load, forecast.rows)},
           {"flops_per_sample", load.flops_per_sample},
           {"notes", forecast.notes},
           {"checks", Json::array()}};
  for (const PointCheck& each : forecast.checks)
    out["checks"].push_back({{"ranks", each.measured.ranks},
                             {"measured_ms", 1e3 * each.measured.step_s},
                             {"model_ms", 1e3 * each.simulated.step_s}});
  for (const Sensitivity& each : forecast.links)
    out["links"].push_back({{"ranks", each.ranks},
                            {"factors", kLinkFactors},
                            {"efficiency", each.faster},
                            {"efficiency_without_latency", each.no_latency}});
  return out.dump(2);
}

}  // namespace lockstep::forecast
