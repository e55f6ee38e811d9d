#include "analysis/scaling/study_report.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <utility>

#include "analysis/report/chart.h"
#include "analysis/scaling/caveats.h"
#include "analysis/scaling/choice.h"
#include "analysis/scaling/findings.h"
#include "analysis/scaling/forecast_text.h"
#include "analysis/scaling/run_times.h"
#include "analysis/scaling/study_csv.h"
#include "analysis/scaling/tables.h"
#include "core/text.h"

namespace lockstep::scaling {

namespace {

constexpr const char* kForecastRanges =
    "The range of a forecast is not a confidence interval, and holds only under the forecast's assumptions.";

void add_filled(const Table& table, std::vector<Table>& tables) {
  if (!table.rows.empty()) tables.push_back(table);
}

/// The last table, of the alternative settings, is advice.
void add_forecast_tables(const StudyForecast& outlook, StudyReport& report) {
  const std::vector<Table> tables = forecast_tables(outlook);
  for (const Table& table : tables)
    add_filled(table, &table == &tables.back() ? report.advice_tables : report.tables);
}

std::string interval_text(const Study& study) {
  if (const double steps = number_setting(study.training, {}, "eval.every_steps"); steps > 0)
    return fmt::format("{:.0f} steps", steps);
  const double epochs = number_setting(study.training, {}, "eval.every_epochs");
  return epochs == 0 || epochs == 1 ? "epoch" : fmt::format("{:g} epochs", epochs);
}

std::vector<std::string> method_of(const Study& study, const std::vector<Row>& rows) {
  const auto any = [&](auto has) { return std::ranges::any_of(rows, has); };
  std::vector<std::string> method{
      "The step time of a launch is its median after warm-up. Parentheses show 95 % confidence intervals, "
      "which need three launches. Speed-up is throughput relative to the reference; efficiency is speed-up "
      "divided by the ratio of ranks. A threshold or ranking is stated only if the intervals support it."};
  if (any([](const Row& row) { return row.apart; }))
    method.emplace_back("With periodic synchronisation, the step time is the mean over a period.");
  if (!study.outlook.points.empty()) method.emplace_back(kForecastRanges);
  if (study.script)
    method.emplace_back(
        "A step is the time between two optimizer steps of the script on rank 0. The mean also includes "
        "occasional work, such as evaluation.");
  if (any([](const Row& row) { return row.point->ranks > 1 && row.traced_ms > 0; }))
    method.emplace_back(fmt::format(
        "Comm is the time per step that even the last rank waits for the all-reduce, from {} on all ranks. "
        "It excludes communication that overlaps computation, and waiting for slower ranks.",
        study.script ? "the mean times of the phases" : "traces of later steps"));
  if (any([](const Row& row) { return std::isfinite(row.wire_bytes); }))
    method.emplace_back(
        any([](const Row& row) { return std::isfinite(row.mean_wire_bytes); })
            ? "MB sent are the megabytes that the busiest rank sends per step, counted over whole periods. "
              "Mean MB is the mean over the ranks. Both omit a warm-up, and the 1,024 values per bucket with "
              "which compress.sample_every measures the error."
            : "MB sent are the megabytes that rank 0 sends per step. In a tree, other ranks can send more.");
  if (any([](const Row& row) { return std::isfinite(row.busbw); }))
    method.emplace_back(
        "Busbw is those bytes over the time in which the rank communicates, or over the whole step if marked "
        "with >. The link's bandwidth is the simulated or the calibrated one.");
  if (any([](const Row& row) { return std::isfinite(row.link_ms); }))
    method.emplace_back(
        "Link ms is the time of a step if only the simulated link took any. The machine's load does not "
        "change it.");
  if (any([](const Row& row) { return std::isfinite(row.flops_per_s); }))
    method.emplace_back(
        "Sustained FLOP/s is the model's FLOP count for the forward and backward pass of a sample, "
        "multiplied by the throughput. A multiply-add counts as two; recomputation and the optimizer do not "
        "count.");
  if (any([](const Row& row) { return std::isfinite(row.training.seconds); }))
    method.emplace_back(
        "Time to solution is the configured number of steps multiplied by the step time. It excludes "
        "start-up, evaluation and checkpoints, and does not show whether a larger batch, a compressor or a "
        "relaxed "
        "rule reaches the same accuracy. Its interval, like those of the costs, covers only the step time.");
  if (study.script && !study.metric.empty())
    method.push_back("The time to the target runs from the first step until the " +
                     metric_text(study.metric) +
                     " meets it. Intervals are over seeds and need three trainings.");
  else if (any([](const Row& row) { return !row.point->target_runs.empty(); }))
    method.push_back(
        fmt::format("The target was checked every {}. Its time includes evaluation and "
                    "checkpoints, but not start-up. "
                    "Statistical efficiency is the samples that the first row of a scaling mode needed, "
                    "divided by those of this row. Intervals are over seeds and need three trainings.",
                    interval_text(study)));
  return method;
}

/// Earlier versions stored the "data" and "ranks" lines of every launch's log.
std::vector<std::string> system_of(const Study& study) {
  std::vector<std::string> system;
  for (std::string line : study.machine) {
    if (line.starts_with("data: ") && line.ends_with(" an epoch")) line = line.substr(0, line.rfind(','));
    if (!line.starts_with("ranks: ") && std::ranges::count(system, line) == 0) system.push_back(line);
  }
  if (study.script) {
    system.push_back(fmt::format("script: {}", fmt::join(study.script->command, " ")));
    if (!study.script->settings.empty())
      system.push_back(settings_text(study.script->settings, "settings: "));
  }
  if (!study.launcher.empty()) system.push_back("launcher: " + study.launcher);
  return system;
}

std::string markdown_list(const std::vector<std::string>& sentences) {
  std::string text;
  for (const std::string& sentence : sentences) text += "- " + report::markdown_cell(sentence) + "\n";
  return text;
}

std::string markdown_report(const StudyReport& report) {
  std::string text = "# " + report::markdown_cell(report.title) + "\n\n";
  std::vector<std::string> images;
  for (const StudyFigure& figure : report.figures)
    if (!figure.svg.empty())
      images.push_back("\n![" + report::markdown_cell(figure.caption) + "](" + figure.file + ")\n");
  text += markdown_list(report.headline) + (images.empty() ? "" : std::exchange(images.front(), ""));
  if (!report.disclosures.empty()) text += "\n> " + report::markdown_cell(report.disclosures) + "\n";
  for (const Table& table : report.tables) text += "\n" + report::markdown_table(table);
  text += "\n## Details and caveats\n\n" + markdown_list(report.details) + join_texts(images, "");
  text += "\n## Method\n\n" + markdown_list(report.method) + "\n## System\n\n" + markdown_list(report.system);
  return report.placement.rows.empty() ? text : text + "\n" + report::markdown_table(report.placement);
}

/// A table may be pasted on its own, so its caption repeats the limits of its figures.
std::string latex_notes(const StudyReport& report, const Table& table) {
  const auto has_cell = [&](const char* part) {
    return std::ranges::any_of(table.rows, [&](const auto& row) {
      return std::ranges::any_of(
          row, [&](const std::string& cell) { return cell.find(part) != std::string::npos; });
    });
  };
  const bool only_forecasts = table.title.starts_with("Forecast");
  const bool forecasts = only_forecasts || has_cell("forecast");
  std::vector<std::string> notes;
  if (has_cell(" to ") && !only_forecasts)
    notes.push_back(
        fmt::format("Parentheses show 95 % confidence intervals{}.", forecasts ? " in measured rows" : ""));
  if (forecasts) notes.insert(notes.end(), {kForecastRanges, report.extrapolation});
  if (table.title.starts_with("Training to"))
    notes.emplace_back("Intervals over seeds need three trainings.");
  notes.insert(notes.end(), {report.unrepeated, report.disclosures});
  std::erase(notes, "");
  return fmt::format("{}", fmt::join(notes, " "));
}

std::string latex_report(const StudyReport& report) {
  std::string text = "% Tables for \\input. The preamble needs \\usepackage{graphicx}.\n";
  std::vector<Table> tables = report.tables;
  add_filled(report.placement, tables);
  for (const Table& table : tables) text += "\n" + report::latex_table(table, latex_notes(report, table));
  return text;
}

}  // namespace

StudyReport study_report(const Study& study) {
  const std::vector<Row> rows = rows_of(study);
  StudyReport report{.title = "Scaling of " + study.recipe,
                     .disclosures = fmt::format("{}", fmt::join(disclosures_of(study), " ")),
                     .findings = findings_of(study, rows),
                     .tables = speed_tables(rows),
                     .method = method_of(study, rows),
                     .system = system_of(study),
                     .placement = placement_table(rows),
                     .advice = diagnosis_of(study, rows),
                     .unrepeated = unrepeated_text(study)};
  for (const Mode mode : {Mode::strong, Mode::weak})
    if (const std::string reach = forecast_reach(study.outlook, rows, mode);
        report.extrapolation.find(reach) == std::string::npos)
      report.extrapolation += (report.extrapolation.empty() ? "" : " ") + reach;
  report.headline = headline_of(study, rows, report.findings);
  report.details = report.findings;
  std::erase_if(report.details,
                [&](const auto& each) { return std::ranges::count(report.headline, each) > 0; });
  report.caveats = study.notes;
  if (!study.outlook.points.empty())
    report.caveats.push_back("Forecast, not measured: " + study.outlook.machine + ".");
  std::ranges::move(caveats_of(study), std::back_inserter(report.caveats));
  report.summary = study.chooses ? choice_table(study) : summary_table(study, rows);
  report.figures = study_figures(study, rows, report.disclosures);
  if (study.chooses) {
    report.title = "Communication settings for " + study.recipe;
    report.tables = {report.summary};
    report.method = {choice_method(study)};
    report.ends_with_conclusion = true;
    std::erase(report.method, "");
    report.caveats.insert(report.caveats.begin(), report.method.begin(), report.method.end());
    add_forecast_tables(study.outlook, report);
    return report;
  }
  add_filled(target_table(study, rows), report.tables);
  add_filled(factor_table(rows), report.advice_tables);
  add_forecast_tables(study.outlook, report);
  add_filled(cost_table(study, rows), report.tables);
  return report;
}

std::string terminal_text(const StudyReport& report) {
  constexpr std::ptrdiff_t kScreenLines = 30;
  const auto lines = [](const std::string& sentence) {
    std::string all;
    for (const std::string& line : report::wrapped_lines(sentence, 100))
      all += report::terminal_table({line, {}, {}});
    return all;
  };
  const std::string headline = join_texts(report.headline, "", lines);
  std::string text = "\n" + (report.ends_with_conclusion ? "" : headline + "\n") +
                     report::terminal_table(report.summary) + "\n" + lines(report.disclosures);
  const std::string end = report.ends_with_conclusion ? "\n" + headline : "";
  std::vector<std::string> shown = report.headline, rest = report.caveats;
  // Failures come first among the advice, and nothing matters more.
  const auto advice =
      std::ranges::find_if(report.advice, [](const auto& each) { return !each.starts_with("Failed"); });
  rest.insert(rest.begin(), report.advice.begin(), advice);
  rest.insert(rest.end(), advice, report.advice.end());
  rest.insert(rest.end(), report.details.begin(), report.details.end());
  int omitted = 0;
  for (std::string sentence : rest) {
    for (const std::string& known : shown)
      if (sentence.starts_with(known)) sentence.erase(0, known.size() + 1);
    if (sentence.empty()) continue;
    shown.push_back(sentence);
    const bool fits = std::ranges::count(text + lines(sentence) + end, '\n') < kScreenLines - 1;
    text += fits ? lines(sentence) : "";
    omitted += fits ? 0 : 1;
  }
  return text + (omitted > 0 ? "The report has " + count_text(omitted, "more note") + ".\n" : "") + end;
}

std::vector<ReportFile> report_files(const Study& study, const StudyReport& report) {
  std::vector<ReportFile> files{{"report.html", study_page(study, report)},
                                {"scaling.md", markdown_report(report)},
                                {"scaling.tex", latex_report(report)},
                                {"scaling.csv", csv_text(rows_of(study), report.disclosures)},
                                {"forecast.csv", forecast_csv_text(study.outlook, report.disclosures)}};
  for (const StudyFigure& figure : report.figures)
    files.push_back({figure.file, figure.svg.empty() ? "" : report::svg_file(figure.svg)});
  return files;
}

std::string write_report(const Study& study, const StudyReport& report, const std::string& folder) {
  for (const auto& [name, text] : report_files(study, report)) {
    const std::filesystem::path file = std::filesystem::path(folder) / name;
    std::error_code refusal;
    if (text.empty()) {
      std::filesystem::remove(file, refusal);  // of an earlier report
      continue;
    }
    write_output(file, text);
  }
  return (std::filesystem::path(folder) / "report.html").string() + ", with tables and figures";
}

}  // namespace lockstep::scaling
