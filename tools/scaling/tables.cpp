#include "tools/scaling/tables.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>

#include "core/csv.h"
#include "tools/scaling/forecast_text.h"

namespace lockstep::scaling {

namespace {

bool has_settings(const std::vector<Row>& rows) {
  return std::ranges::any_of(rows, [](const Row& row) { return !row.curve->settings.empty(); });
}

std::string named(const Row& row) {
  const std::string settings = settings_text(row.curve->settings);
  return settings.empty() ? "baseline" : settings;
}

std::string factor_text(double factor) {
  if (!std::isfinite(factor)) return "-";
  return fmt::format("{:.2f}{}", factor, factor < kGoodEfficiency ? " !" : "");
}

std::string title_of(Mode mode, const std::vector<Row>& rows) {
  if (mode == Mode::weak) return "Weak scaling: fixed batch size per rank";
  for (const Row& row : rows)
    if (row.curve->mode == mode)
      return fmt::format("Strong scaling: fixed global batch size of {}", row.point->batch);
  return "";
}

std::string csv_number(double value) { return std::isfinite(value) ? fmt::format("{:.6g}", value) : ""; }

std::string csv_row(const Row& row) {
  std::vector<std::string> cells{std::string(mode_name(row.curve->mode)),
                                 settings_text(row.curve->settings),
                                 std::to_string(row.point->ranks),
                                 std::to_string(row.point->batch),
                                 row.reference ? "1" : "0",
                                 std::to_string(row.point->launches.size())};
  for (const Estimate& each : {row.step_ms, row.speedup, row.efficiency, row.serial_fraction, row.exposed_ms})
    for (const double value : {each.value, each.low, each.high}) cells.push_back(csv_number(value));
  const Factors& factors = row.factors;
  const Phases& phases = row.phases;
  for (const double value :
       {row.p95_ms, row.samples_per_s, factors.global(), factors.parallel(), factors.load_balance,
        factors.communication, factors.data_supply, factors.computation, phases.data, phases.forward,
        phases.backward, phases.update, phases.exposed, phases.other, phases.encoding, phases.communication})
    cells.push_back(csv_number(value));
  return csv_line(cells);
}

constexpr const char* kCsvNames =
    "mode,settings,ranks,global_batch,reference,launches,step_ms,step_ms_low,step_ms_high,speedup,speedup_"
    "low,"
    "speedup_high,efficiency,efficiency_low,efficiency_high,serial_fraction,serial_fraction_low,"
    "serial_fraction_high,exposed_communication_ms,exposed_communication_ms_low,"
    "exposed_communication_ms_high,p95_ms,samples_per_s,global_efficiency,parallel_efficiency,load_balance,"
    "communication_efficiency,data_supply,computation_efficiency,data_ms,forward_ms,backward_ms,update_ms,"
    "wait_for_sums_ms,other_ms,encoding_ms,communication_ms\n";

}  // namespace

std::string estimate_text(const Estimate& estimate) {
  if (!std::isfinite(estimate.value)) return "-";
  const double size = std::abs(estimate.value);
  const int digits = size >= 100 ? 0 : size >= 10 ? 1 : 2;
  if (!std::isfinite(estimate.low)) return fmt::format("{:.{}f}", estimate.value, digits);
  return fmt::format("{:.{}f} ({:.{}f} to {:.{}f})", estimate.value, digits, estimate.low, digits,
                     estimate.high, digits);
}

std::vector<Table> speed_tables(const std::vector<Row>& rows) {
  std::vector<Table> tables;
  const bool settings = has_settings(rows);
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    Table table{.title = title_of(mode, rows),
                .headers = {"ranks", "batch", "step ms", "samples/s", "speed-up", "efficiency",
                            "serial fraction", "exposed comm ms", "launches"}};
    if (settings) table.headers.insert(table.headers.begin(), "settings");
    for (const Row& row : rows) {
      if (row.curve->mode != mode) continue;
      table.rows.push_back({fmt::format("{}", row.point->ranks), fmt::format("{}", row.point->batch),
                            estimate_text(row.step_ms), fmt::format("{:.0f}", row.samples_per_s),
                            row.reference ? "reference" : estimate_text(row.speedup),
                            row.reference ? "reference" : estimate_text(row.efficiency),
                            estimate_text({.value = row.serial_fraction.value}),
                            estimate_text(row.exposed_ms), fmt::format("{}", row.point->launches.size())});
      if (settings) table.rows.back().insert(table.rows.back().begin(), named(row));
    }
    if (!table.rows.empty()) tables.push_back(table);
  }
  return tables;
}

Table factor_table(const std::vector<Row>& rows) {
  Table table{.title = "Efficiency factors (1 is ideal, ! marks values below 0.8)",
              .headers = {"scaling", "ranks", "global", "parallel", "computation", "load balance",
                          "communication", "data supply"}};
  const bool settings = has_settings(rows);
  for (const Row& row : rows) {
    const Factors& factors = row.factors;
    if (!std::isfinite(factors.load_balance)) continue;
    table.rows.push_back({mode_name(row.curve->mode) + (settings ? ", " + named(row) : ""),
                          fmt::format("{}", row.point->ranks), factor_text(factors.global()),
                          factor_text(factors.parallel()), factor_text(factors.computation),
                          factor_text(factors.load_balance), factor_text(factors.communication),
                          factor_text(factors.data_supply)});
  }
  return table;
}

std::string csv_text(const std::vector<Row>& rows) {
  std::string text = kCsvNames;
  for (const Row& row : rows) text += csv_row(row);
  return text;
}

std::string markdown_text(const Study& study, const std::vector<Row>& rows,
                          const std::vector<std::string>& findings) {
  std::string text = "# Scaling of " + markdown_cell(study.recipe) + "\n\n";
  for (const std::string& finding : findings) text += "- " + markdown_cell(finding) + "\n";
  for (const Table& table : speed_tables(rows)) text += "\n" + markdown_table(table);
  if (const Table factors = factor_table(rows); !factors.rows.empty()) text += "\n" + markdown_table(factors);
  for (const Table& table : forecast_tables(study.outlook)) text += "\n" + markdown_table(table);
  text += "\nParentheses show 95 % confidence intervals over launches. Measured on:\n\n";
  for (const std::string& line : study.machine) text += "- " + markdown_cell(line) + "\n";
  return text;
}

}  // namespace lockstep::scaling
