#include "analysis/report/runs_text.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>

#include "analysis/report/diagnosis_page.h"
#include "analysis/report/escape.h"
#include "analysis/report/evaluation_boxes.h"

namespace lockstep::report {

namespace {

constexpr std::size_t kColumns = 48, kLines = 8, kWeakest = 5;

/// A curve of ASCII characters, which every terminal shows: one for each column and height.
std::string plotted(const std::string& title, const std::vector<double>& values) {
  std::vector<double> points;
  const std::size_t count = std::min(kColumns, values.size());
  for (std::size_t point = 0; point < count; ++point) {
    const auto from = values.begin() + static_cast<std::ptrdiff_t>(point * values.size() / count);
    const auto to = values.begin() + static_cast<std::ptrdiff_t>((point + 1) * values.size() / count);
    points.push_back(median(std::vector<double>(from, to)));
  }
  if (points.size() < 2) return "";
  const auto [low, high] = std::ranges::minmax(points);
  const double step = (high - low) / static_cast<double>(kLines - 1);
  std::string text = title + "\n";
  for (std::size_t line = 0; line < kLines; ++line) {
    const double value = high - step * static_cast<double>(line);
    text += line % (kLines - 1) == 0 ? fmt::format("{:>10.4g} |", value) : std::string(10, ' ') + " |";
    std::string row;
    for (const double point : points)
      row += static_cast<std::size_t>(std::lround(step > 0 ? (high - point) / step : 0)) == line ? '*' : ' ';
    row.erase(row.find_last_not_of(' ') + 1);
    text += row + "\n";
  }
  return text;
}

std::string weakest_classes(const EvaluationRecord& record) {
  std::vector<ClassResult> results = class_results(record);
  std::erase_if(results, [](const ClassResult& each) { return each.samples == 0; });
  std::ranges::stable_sort(results, {}, [](const ClassResult& each) { return each.right / each.samples; });
  if (results.size() > kWeakest) results.resize(kWeakest);
  if (results.empty()) return "";
  Table table{.title = "Classes with the lowest accuracy",
              .headers = {"", "accuracy", "most often confused with"}};
  for (const ClassResult& each : results)
    table.rows.push_back({each.name, fmt::format("{:.1f} %", 100 * each.right / each.samples),
                          each.confused_with.empty() ? "-" : each.confused_with});
  return terminal_table(table) + "\n";
}

std::string step_times_and_notes(const RunRecord& run) {
  std::vector<double> times;
  for (const LoggedStep& step : run.steps)
    if (step.ms > 0 && &step != run.steps.data()) times.push_back(step.ms);
  std::string text = plotted("step time, ms", times);
  for (const std::string& note : run.notes) text += terminal_table({note, {}, {}});
  return text;
}

std::string memory_curve(const RunRecord& run) {
  constexpr std::size_t kFewestPoints = 10;
  std::vector<double> mib;
  for (const trainer::UsageRecord& launch : run.usage)
    for (const auto& [seconds, bytes] : launch.history) mib.push_back(static_cast<double>(bytes) / (1 << 20));
  return mib.size() < kFewestPoints ? "" : plotted("host memory, MiB", mib);
}

std::string curves_of(const RunRecord& run) {
  std::vector<double> losses, values;
  for (const LoggedStep& step : run.steps)
    if (std::isfinite(step.loss)) losses.push_back(step.loss);
  for (const LoggedEvaluation& each : run.evaluations)
    if (std::isfinite(each.value)) values.push_back(each.value);
  const std::string text = plotted("training loss", losses);
  if (run.of_script) return text + step_times_and_notes(run);
  const std::string metric = run.evaluations.empty() ? "" : run.evaluations.back().metric;
  return text + plotted(metric.empty() ? std::string("evaluation metric") : "evaluation " + metric, values);
}

}  // namespace

std::string runs_text(const std::vector<RunRecord>& runs) {
  std::string text;
  for (const RunRecord& run : runs) {
    Table table{.title = "Run " + run.name, .headers = {"", ""}};
    for (const auto& [name, value] : run.facts) table.rows.push_back({name, value});
    text += terminal_table(table) + "\n" + diagnosis_lines(run) + curves_of(run) + memory_curve(run) + "\n" +
            weakest_classes(run.last);
    if (const Table classes = precision_table(run.last); !classes.rows.empty())
      text += terminal_table(classes) + "\n";
  }
  return text;
}

}  // namespace lockstep::report
