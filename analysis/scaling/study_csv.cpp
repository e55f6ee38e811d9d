#include "analysis/scaling/study_csv.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>

#include "analysis/scaling/machine.h"
#include "core/csv.h"

namespace lockstep::scaling {

namespace {

constexpr const char* kCsvNames =
    "mode,settings,ranks,global_batch,reference,launches,step_ms,step_ms_low,step_ms_high,"
    "speedup,speedup_low,speedup_high,efficiency,efficiency_low,efficiency_high,"
    "serial_fraction,serial_fraction_low,serial_fraction_high,"
    "exposed_communication_ms,exposed_communication_ms_low,exposed_communication_ms_high,"
    "p95_ms,samples_per_s,global_efficiency,parallel_efficiency,load_balance,"
    "communication_efficiency,data_supply,computation_efficiency,data_ms,forward_ms,backward_ms,update_ms,"
    "wait_for_sums_ms,other_ms,encoding_ms,communication_ms,"
    "comm_wait_ms,flops_per_s,training_steps,training_s,node_hours,"
    "steps_to_target,samples_to_target,seconds_to_target,statistical_efficiency,"
    "nodes,cores,gpus,trainings,trainings_reached,hosts,disclosures,"
    "training_s_low,training_s_high,node_hours_low,node_hours_high,seconds_to_target_low,seconds_to_target_"
    "high,wire_bytes_per_step,mean_wire_bytes_per_step,link_ms,busbw_gb_s,link_share,busbw_is_lower_bound\n";

std::string csv_number(double value) { return std::isfinite(value) ? fmt::format("{:.6g}", value) : ""; }

std::string csv_row(const Row& row, const std::string& disclosures) {
  const Point& point = *row.point;
  std::vector<std::string> cells{mode_name(row.curve->mode),  settings_text(row.curve->settings),
                                 std::to_string(point.ranks), batch_text(point),
                                 row.reference ? "1" : "0",   std::to_string(point.launches.size())};
  for (const Estimate& each : {row.step_ms, row.speedup, row.efficiency, row.serial_fraction, row.exposed_ms})
    for (const double value : {each.value, each.low, each.high}) cells.push_back(csv_number(value));
  const Factors& factors = row.factors;
  const Phases& phases = row.phases;
  for (const double value :
       {row.p95_ms, row.samples_per_s, factors.global(), factors.parallel(), factors.load_balance.value,
        factors.communication.value, factors.data_supply.value, factors.computation.value})
    cells.push_back(csv_number(value));
  for (const double value :
       {phases.data, phases.forward, phases.backward, phases.update, phases.exposed, phases.other})
    cells.push_back(row.has_phases() ? csv_number(value) : "");
  for (const double value : {phases.encoding, phases.communication})
    cells.push_back(row.of_script ? "" : csv_number(value));
  for (const double value :
       {row.communication_ms.value, row.flops_per_s, row.training.steps, row.training.seconds,
        row.training.hours_on(point.nodes), row.target.steps.value, row.target.samples.value,
        row.target.seconds.value, row.target.statistical_efficiency.value})
    cells.push_back(csv_number(value));
  for (const int count : {point.nodes, point.placement.cores, point.placement.gpus})
    cells.push_back(point.nodes > 0 ? std::to_string(count) : "");
  cells.insert(cells.end(), {std::to_string(point.target_runs.size()),
                             std::to_string(std::ranges::count(point.target_runs, true, &TargetRun::reached)),
                             host_list(point.placement.hosts), disclosures});
  for (const Estimate& each :
       {proportional(row.training.seconds, row.step_ms),
        proportional(row.training.hours_on(point.nodes), row.step_ms), row.target.seconds})
    cells.insert(cells.end(), {csv_number(each.low), csv_number(each.high)});
  for (const double value :
       {row.wire_bytes, row.mean_wire_bytes, row.link_ms, row.busbw / 1e9, row.busbw / row.link_bandwidth})
    cells.push_back(csv_number(value));
  cells.emplace_back(!std::isfinite(row.busbw) ? "" : row.busbw_is_least ? "1" : "0");
  return csv_line(cells);
}

}  // namespace

std::string csv_text(const std::vector<Row>& rows, const std::string& disclosures) {
  std::string text = kCsvNames;
  for (const Row& row : rows) text += csv_row(row, disclosures);
  return text;
}

std::string forecast_csv_text(const StudyForecast& outlook, const std::string& disclosures) {
  if (outlook.points.empty()) return "";
  std::string text =
      "mode,nodes,ranks,global_batch,step_ms,speedup,speedup_low,speedup_high,assumptions,disclosures,"
      "settings\n";
  for (const Predicted& point : outlook.points) {
    const bool ranged = point.speedup_low > 0;
    text += csv_line({mode_name(point.mode), std::to_string(point.nodes), std::to_string(point.ranks),
                      std::to_string(point.batch), csv_number(point.step_ms), csv_number(point.speedup),
                      csv_number(ranged ? point.speedup_low : kUnknown),
                      csv_number(ranged ? point.speedup_high : kUnknown), outlook.machine, disclosures,
                      point.settings});
  }
  return text;
}

}  // namespace lockstep::scaling
