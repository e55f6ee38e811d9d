#include "tools/forecast/report.h"

#include <spdlog/fmt/fmt.h>

#include <nlohmann/json.hpp>

namespace lockstep::trainer {

namespace {

double gbit_of(const comm::Line& line) { return 8e-9 / line.s_per_byte; }

std::string_view name_of(Scaling scaling) { return scaling == Scaling::weak ? "weak" : "strong"; }

double efficiency(const StepLoad& load, const Machine& machine, int ranks, const ScheduleChoice& choice) {
  return forecast(load, machine, ranks, {.names = choice.names}).front().efficiency;
}

std::string link_text(const comm::Line& line) {
  return fmt::format("{:.4g} Gbit/s and {:.3g} us", gbit_of(line), line.latency_s * 1e6);
}

std::string counted(std::size_t count, std::string_view what) {
  return fmt::format("{} {}{}", count, what, count == 1 ? "" : "s");
}

std::string head(const StepLoad& load, const Machine& machine) {
  std::string text =
      fmt::format("# {} parameters in {}; {} scaling; {:.4g} ms of compute per step\n", load.parameters,
                  counted(load.sums.size() - 1, "bucket"), name_of(machine.scaling), machine.compute_s * 1e3);
  text += fmt::format("# {} per node, inter-node link {}",
                      counted(static_cast<std::size_t>(machine.ranks_per_node), "rank"),
                      link_text(machine.across));
  if (machine.ranks_per_node > 1) text += ", intra-node link " + link_text(machine.inside);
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

Json rows_json(const std::vector<ForecastRow>& rows) {
  Json all = Json::array();
  for (const ForecastRow& row : rows)
    all.push_back({{"ranks", row.ranks},
                   {"schedule", row.schedule},
                   {"step_ms", row.step_s * 1e3},
                   {"compute_ms", row.compute_s * 1e3},
                   {"exposed_comm_ms", row.exposed_s * 1e3},
                   {"speedup", row.speedup},
                   {"efficiency", row.efficiency}});
  return all;
}

}  // namespace

Sensitivity sensitivity(const StepLoad& load, const Machine& machine, int ranks,
                        const ScheduleChoice& choice) {
  Sensitivity all{.ranks = ranks};
  for (const double factor : kLinkFactors) {
    Machine other = machine;
    other.across.s_per_byte /= factor;
    all.faster.push_back(efficiency(load, other, ranks, choice));
  }
  Machine other = machine;
  other.across.latency_s = other.inside.latency_s = 0;
  all.no_latency = efficiency(load, other, ranks, choice);
  return all;
}

std::string forecast_table(const StepLoad& load, const Machine& machine, const Forecast& forecast) {
  std::string text = head(load, machine);
  text += fmt::format("#{:>6}  {:<26} {:>10} {:>10} {:>10} {:>10} {:>11}\n", "ranks", "algorithm", "step",
                      "compute", "exposed", "speed-up", "efficiency");
  text += fmt::format("#{:>6}  {:<26} {:>10} {:>10} {:>10} {:>10} {:>11}\n", "", "", "(ms)", "(ms)", "(ms)",
                      "", "(%)");
  for (const ForecastRow& row : forecast.rows)
    text += fmt::format("{:>7}  {:<26} {:>10.2f} {:>10.2f} {:>10.2f} {:>10.1f} {:>11.1f}\n", row.ranks,
                        row.schedule.empty() ? "-" : row.schedule, row.step_s * 1e3, row.compute_s * 1e3,
                        row.exposed_s * 1e3, row.speedup, 100 * row.efficiency);
  return forecast.links.empty() ? text : text + links_table(forecast.links);
}

std::string forecast_json(const StepLoad& load, const Machine& machine, const Forecast& forecast) {
  Json out{{"parameters", load.parameters},
           {"buckets", load.sums.size() - 1},
           {"note", load.note},
           {"conflicts", load.conflicts},
           {"scaling", name_of(machine.scaling)},
           {"compute_ms", machine.compute_s * 1e3},
           {"jitter", machine.jitter},
           {"ranks_per_node", machine.ranks_per_node},
           {"link", link_json(machine.across)},
           {"inside", link_json(machine.inside)},
           {"fabric", machine.fabric},
           {"rows", rows_json(forecast.rows)}};
  for (const Sensitivity& each : forecast.links)
    out["links"].push_back({{"ranks", each.ranks},
                            {"factors", kLinkFactors},
                            {"efficiency", each.faster},
                            {"efficiency_without_latency", each.no_latency}});
  return out.dump(2);
}

}  // namespace lockstep::trainer
