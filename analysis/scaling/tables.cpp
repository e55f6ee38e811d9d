#include "analysis/scaling/tables.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <set>
#include <utility>

#include "analysis/scaling/machine.h"
#include "analysis/scaling/panels.h"

namespace lockstep::scaling {

namespace {

/// Headers with their cells.
using NamedCells = std::vector<std::pair<std::string, std::string>>;

Table table_of_cells(const std::string& title, const std::vector<NamedCells>& rows) {
  Table table{.title = title, .rows = std::vector<std::vector<std::string>>(rows.size())};
  for (std::size_t column = 0; !rows.empty() && column < rows.front().size(); ++column) {
    if (std::ranges::all_of(rows, [&](const NamedCells& row) { return row[column].second == "-"; })) continue;
    table.headers.push_back(rows.front()[column].first);
    for (std::size_t row = 0; row < rows.size(); ++row) table.rows[row].push_back(rows[row][column].second);
  }
  return table;
}

std::string or_dash(const std::string& text) { return text.empty() ? "-" : text; }
std::string known_count(int count) { return count > 0 ? std::to_string(count) : "-"; }
std::string integer_text(double value) { return std::isfinite(value) ? fmt::format("{:.0f}", value) : "-"; }

template <class Text>
std::string with_interval(const Estimate& estimate, Text text) {
  if (!std::isfinite(estimate.value)) return "-";
  if (!std::isfinite(estimate.low)) return text(estimate.value);
  return fmt::format("{} ({} to {})", text(estimate.value), text(estimate.low), text(estimate.high));
}

/// The cells that identify a row. The mode is shown if the rows have both.
NamedCells row_name(const std::vector<Row>& rows, const Row& row, int nodes, int ranks) {
  const bool both = rows.front().curve->mode != rows.back().curve->mode;
  return {{"scaling", both ? mode_name(row.curve->mode) : "-"},
          {"settings", or_dash(settings_text(row.curve->settings))},
          {"nodes", known_count(nodes)},
          {"ranks", known_count(ranks)}};
}

NamedCells named_row(const std::vector<Row>& rows, const Row& row, const NamedCells& cells) {
  NamedCells all = row_name(rows, row, row.point->nodes, row.point->ranks);
  all.insert(all.end(), cells.begin(), cells.end());
  return all;
}

/// The same for a table that has each point once. A single rank does not use communication settings.
NamedCells point_row(const std::vector<Row>& rows, const Row& row, const NamedCells& cells) {
  NamedCells all = named_row(rows, row, cells);
  all[1].second = or_dash(settings_text(row.point->settings));
  return all;
}

std::string factor_text(const Estimate& factor) {
  return estimate_text(factor) + (factor.high < kGoodEfficiency ? " !" : "");
}

std::string title_of(Mode mode, const std::vector<Row>& rows) {
  if (mode == Mode::weak) return "Weak scaling: fixed batch size per rank";
  for (const Row& row : rows)
    if (row.curve->mode == mode)
      return "Strong scaling: fixed global batch size" + batch_text(*row.point, " of ");
  return "";
}

/// `measured` has the same settings and resources per rank as `size`. Every figure has the relative
/// uncertainty of `step_ms`.
NamedCells cost_row(const std::vector<Row>& rows, const Study& study, const Row& measured,
                    const Predicted& size, const Estimate& step_ms) {
  const Point& point = *measured.point;
  const TrainingTime training = training_time(study, point, size.batch, size.step_ms);
  const double flops = point.flops_per_sample * 1e3 * static_cast<double>(size.batch) / size.step_ms;
  const double ratio = static_cast<double>(size.ranks) / point.ranks;
  const Placement& placement = point.placement;
  const int charged = placement.allocated_cores > 0 ? placement.allocated_cores : placement.threads;
  const int cores = placement.gpus > 0 ? 0 : charged;
  const auto hours = [&](double value) { return amount_range_text(proportional(value, step_ms)); };
  NamedCells cells = row_name(rows, measured, size.nodes, size.ranks);
  cells.insert(cells.end(),
               {{"sustained", flops > 0 ? flops_range_text(inversely_proportional(flops, step_ms)) : "-"},
                {"steps", integer_text(training.steps)},
                {"time to solution", time_range_text(proportional(training.seconds, step_ms))},
                {"node-hours", hours(training.hours_on(size.nodes))},
                {"core-hours", hours(ratio * training.hours_on(cores))},
                {"GPU-hours", hours(ratio * training.hours_on(point.placement.gpus))},
                {"step time", study.outlook.points.empty() ? "-" : "measured"}});
  return cells;
}

/// The bus bandwidth, in the unit that suits all rows, and its share of the link.
NamedCells bandwidth_cells(const std::vector<Row>& rows, const Row& row) {
  const bool is_slow = std::ranges::none_of(rows, [](const Row& each) { return each.busbw >= 1e9; });
  const auto text = [&](double value) {
    return (row.busbw_is_least && value > 0 ? ">" : "") + amount_text(value);
  };
  return {{is_slow ? "busbw Mbit/s" : "busbw GB/s", text(row.busbw * (is_slow ? 8e-6 : 1e-9))},
          {"% of link", text(100 * row.busbw / row.link_bandwidth)}};
}

/// The steps to the target, or why there is no such number.
std::string steps_to_target(const Row& row) {
  const std::vector<TargetRun>& runs = row.point->target_runs;
  if (runs.empty()) return row.point->failure.empty() ? "not trained" : "failed";
  const auto reached = std::ranges::count(runs, true, &TargetRun::reached);
  if (reached == std::ssize(runs)) return with_interval(row.target.steps, integer_text);
  if (reached > 0) return fmt::format("reached in {} of {}", reached, runs.size());
  if (std::ranges::any_of(runs, &TargetRun::diverged)) return "not reached (diverged)";
  return fmt::format("not reached in {:.0f}", runs.front().steps);
}

/// Returns all rows if they are few, and else the largest size of each variant. If those are still too many,
/// it keeps the fastest of each mode, and the one that reaches the target first.
std::vector<const Row*> summary_rows(const std::vector<Row>& rows) {
  constexpr std::size_t kMostRows = 12;
  std::vector<const Row*> shown;
  for (const Row& row : rows) {
    const bool is_largest = &row == &rows.back() || (&row + 1)->reference;  // a reference begins a variant
    if (rows.size() <= kMostRows || is_largest) shown.push_back(&row);
  }
  if (shown.size() <= kMostRows) return shown;
  const std::ptrdiff_t per_mode =
      rows.front().curve->mode == rows.back().curve->mode ? kMostRows : kMostRows / 2;
  const auto to_target_s = [](const Row* row) { return std::fmin(row->target.seconds.value, HUGE_VAL); };
  const Row* const soonest = std::ranges::min(shown, {}, to_target_s);
  const auto ms_per_sample = [](const Row* row) {
    return row->step_ms.value / static_cast<double>(row->point->batch);
  };
  std::erase_if(shown, [&, all = shown](const Row* row) {
    const auto is_faster = [&](const Row* other) {
      return other->curve->mode == row->curve->mode &&
             std::pair(ms_per_sample(other), other) < std::pair(ms_per_sample(row), row);
    };
    const bool is_soonest = row == soonest && std::isfinite(to_target_s(row));
    return !is_soonest && std::ranges::count_if(all, is_faster) >= per_mode;
  });
  return shown;
}

}  // namespace

std::string estimate_text(const Estimate& estimate) {
  const double size = std::abs(estimate.value);
  const int digits = size >= 100 ? 0 : size >= 10 ? 1 : 2;
  return with_interval(estimate, [digits](double value) { return fmt::format("{:.{}f}", value, digits); });
}

std::string amount_text(double amount) {
  if (!(amount > 0) || !std::isfinite(amount)) return amount == 0 ? "0" : "-";
  const int digits = 2 - static_cast<int>(std::floor(std::log10(amount)));
  const double unit = std::pow(10, -digits);
  return fmt::format("{:.{}f}", std::round(amount / unit) * unit, std::max(0, digits));
}

std::string time_text(double seconds) { return time_range_text({seconds}); }

std::string amount_range_text(const Estimate& amount) { return with_interval(amount, amount_text); }

std::string time_range_text(const Estimate& seconds) {
  if (!std::isfinite(seconds.value)) return "-";
  if (seconds.value < 120) return amount_range_text(seconds) + " s";
  return seconds.value < 7200 ? amount_range_text(seconds.times(1.0 / 60)) + " min"
                              : amount_range_text(seconds.times(1.0 / 3600)) + " h";
}

std::string flops_range_text(const Estimate& flops_per_s) {
  if (!std::isfinite(flops_per_s.value)) return "-";
  const char* prefix = "MGTPE";
  double unit = 1e6;
  for (; flops_per_s.value >= 1000 * unit && prefix[1] != 0; ++prefix) unit *= 1000;
  return fmt::format("{} {}FLOP/s", amount_range_text(flops_per_s.times(1 / unit)), *prefix);
}

std::string samples_per_s_text(const Estimate& samples_per_s) {
  return with_interval(samples_per_s, samples_per_s.value < 100 ? amount_text : integer_text);
}

const Row* forecast_reference(const std::vector<Row>& rows, Mode mode, const std::string& settings) {
  const auto first = std::ranges::find_if(rows, [&](const Row& row) {
    return row.curve->mode == mode && (settings.empty() || settings == settings_text(row.curve->settings));
  });
  return first == rows.end() ? nullptr : &*first;
}

std::vector<Table> speed_tables(const std::vector<Row>& rows) {
  std::vector<Table> tables;
  // A sweep at one size has nothing but references, and a column of dashes is omitted.
  const std::string reference =
      rows.size() > 1 && std::ranges::all_of(rows, &Row::reference) ? "-" : "reference";
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    std::vector<NamedCells> cells;
    for (const Row& row : rows) {
      if (row.curve->mode != mode) continue;
      const Point& point = *row.point;
      const bool communicates = point.ranks > 1 && row.traced_ms > 0;
      cells.push_back(named_row(
          rows, row,
          {{"cores", known_count(point.placement.gpus > 0 ? 0 : point.placement.cores)},
           {"GPUs", known_count(point.placement.gpus)},
           {"batch", or_dash(batch_text(point))},
           {"step ms", estimate_text(row.step_ms)},
           {"mean ms", estimate_text({row.mean_ms})},
           {"samples/s", samples_per_s_text(inversely_proportional(row.samples_per_s, row.step_ms))},
           {"speed-up", row.reference ? reference : estimate_text(row.speedup)},
           {"efficiency", row.reference ? reference : estimate_text(row.efficiency)},
           {"comm ms", communicates ? estimate_text(row.communication_ms) : "-"},
           {"link ms", amount_text(row.link_ms)},
           {"MB sent", amount_text(row.wire_bytes / 1e6)},
           {"mean MB", amount_text(row.mean_wire_bytes / 1e6)}}));
      std::ranges::copy(bandwidth_cells(rows, row), std::back_inserter(cells.back()));
      cells.back().front().second = "-";  // the title has the mode
    }
    if (!cells.empty()) tables.push_back(table_of_cells(title_of(mode, rows), cells));
  }
  return tables;
}

Table summary_table(const Study& study, const std::vector<Row>& rows) {
  std::vector<const Curve*> curves(rows.size());
  std::ranges::transform(rows, curves.begin(), &Row::curve);
  std::vector<NamedCells> cells;
  for (const Row* const shown : summary_rows(rows)) {
    const Row& row = *shown;
    const bool speeds_up = !row.reference && std::isfinite(row.efficiency.value);
    cells.push_back({row_name(rows, row, 0, 0).front(),
                     {"variant", or_dash(short_name(*row.curve, curves))},
                     {"ranks", known_count(row.point->ranks)},
                     {"step ms", amount_text(row.step_ms.value)},
                     {"efficiency", speeds_up ? estimate_text({row.efficiency.value}) : "-"},
                     {"MB sent", amount_text(row.wire_bytes / 1e6)}});
    std::ranges::copy(bandwidth_cells(rows, row), std::back_inserter(cells.back()));
    cells.back().emplace_back("to target", time_text(row.target.seconds.value));
  }
  return table_of_cells(cells.size() < rows.size()
                            ? fmt::format("{} of the {} rows of the report", cells.size(), rows.size())
                            : "Scaling of " + study.recipe,
                        cells);
}

Table cost_table(const Study& study, const std::vector<Row>& rows) {
  std::vector<NamedCells> cells;
  for (const Row& row : rows) {
    if (!std::isfinite(row.flops_per_s) && !std::isfinite(row.training.seconds)) continue;
    const Point& point = *row.point;
    cells.push_back(cost_row(
        rows, study, row,
        {.ranks = point.ranks, .batch = point.batch, .step_ms = row.step_ms.value, .nodes = point.nodes},
        row.step_ms));
  }
  for (const Predicted& size : study.outlook.points) {
    const Row* const reference = forecast_reference(rows, size.mode, size.settings);
    if (reference == nullptr || cells.empty()) continue;
    cells.push_back(
        cost_row(rows, study, *reference, size, inversely_proportional(size.step_ms, speedup_range(size))));
    cells.back().back().second = "forecast";
  }
  return table_of_cells("Sustained performance, and cost of the whole training projected from the step time",
                        cells);
}

Table target_table(const Study& study, const std::vector<Row>& rows) {
  if (std::ranges::all_of(rows, [](const Row& row) { return row.point->target_runs.empty(); })) return {};
  std::vector<NamedCells> cells;
  std::set<std::pair<Mode, const Point*>> shown;
  for (const Row& row : rows) {
    if (!shown.emplace(row.curve->mode, row.point).second) continue;
    const ToTarget& target = row.target;
    const auto ratio = [&](const Estimate& each) {
      return target.baseline && std::isfinite(each.value) ? "reference" : estimate_text(each);
    };
    const double node_hours = TrainingTime{.seconds = target.seconds.value}.hours_on(row.point->nodes);
    cells.push_back(point_row(rows, row,
                              {{"batch", or_dash(batch_text(*row.point))},
                               {"throughput", ratio(target.throughput)},
                               {"steps", steps_to_target(row)},
                               {"samples", with_interval(target.samples, integer_text)},
                               {"stat. efficiency", ratio(target.statistical_efficiency)},
                               {"time", time_range_text(target.seconds)},
                               {"speed-up", ratio(target.speedup)},
                               {"node-hours", amount_range_text(proportional(node_hours, target.seconds))}}));
  }
  return table_of_cells(
      "Training to " + study.target + "; ratios are relative to the first row of each scaling mode", cells);
}

Table placement_table(const std::vector<Row>& rows) {
  std::vector<NamedCells> cells;
  std::set<const Point*> shown;
  const bool lossy = std::ranges::any_of(rows, &Row::lossy);
  for (const Row& row : rows) {
    const Point& point = *row.point;
    if (!shown.insert(&point).second) continue;
    cells.push_back(point_row(
        rows, row,
        {{"launches", std::to_string(point.launches.size())},
         {"trainings", known_count(static_cast<int>(point.target_runs.size()))},
         {"rule", lossy && point.ranks > 1 ? row.sync.rule : "-"},
         {"compressor", lossy && point.ranks > 1 ? row.sync.compressor : "-"},
         {row.of_script ? "backend" : "all-reduce", point.ranks > 1 ? or_dash(point.algorithm) : "-"},
         {"hosts", or_dash(host_list(point.placement.hosts))}}));
  }
  Table table = table_of_cells("Launches and hosts", cells);
  table.ends_with_text = !table.headers.empty() && table.headers.back() == "hosts";
  return table;
}

Table factor_table(const std::vector<Row>& rows) {
  std::vector<NamedCells> cells;
  for (const Row& row : rows) {
    const Factors& factors = row.factors;
    if (!std::isfinite(factors.load_balance.value)) continue;
    const bool alone = row.point->ranks == 1;
    cells.push_back(
        named_row(rows, row,
                  {{"computation", row.reference ? "reference" : factor_text(factors.computation)},
                   {"load balance", alone ? "-" : factor_text(factors.load_balance)},
                   {"communication", alone ? "-" : factor_text(factors.communication)},
                   {"data supply", factor_text(factors.data_supply)},
                   {"serial fraction", estimate_text(row.serial_fraction)}}));
  }
  return table_of_cells("Factors of the traced steps (1 is no loss, ! marks intervals below 0.8)", cells);
}

}  // namespace lockstep::scaling
