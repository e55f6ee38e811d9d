#include "analysis/report/runs_page.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <set>

#include "analysis/report/chart.h"
#include "analysis/report/diagnosis_page.h"
#include "analysis/report/evaluation_page.h"
#include "analysis/report/page.h"
#include "core/text.h"

namespace lockstep::report {

namespace {

/// More marks than these no page shows apart.
constexpr std::size_t kMostMarks = 200;

std::vector<std::string> names_of(const std::vector<RunRecord>& runs) {
  std::vector<std::string> names{""};
  for (const RunRecord& run : runs) names.push_back(run.name);
  return names;
}

/// What a figure is drawn against, in a unit that keeps its numbers short.
struct Against {
  double RunPosition::*place;
  std::string label;
  double unit = 1;
};

template <class Logged>
double farthest(const std::vector<Logged>& logged, double RunPosition::*place) {
  double most = 0;
  for (const Logged& each : logged) most = std::max(most, std::isfinite(each.at.*place) ? each.at.*place : 0);
  return most;
}

/// Samples, or epochs where a run does not tell them. Scripts record neither.
Against samples_seen(const std::vector<RunRecord>& runs) {
  if (std::ranges::any_of(runs, &RunRecord::of_script)) return {&RunPosition::step, "optimizer steps"};
  double most = 0;
  for (const RunRecord& run : runs) {
    const double samples = farthest(run.steps, &RunPosition::samples);
    if (samples == 0 && !run.steps.empty()) return {&RunPosition::epoch, "epochs"};
    most = std::max(most, samples);
  }
  if (most >= 2e6) return {&RunPosition::samples, "million samples", 1e6};
  return most >= 2e3 ? Against{&RunPosition::samples, "thousand samples", 1e3}
                     : Against{&RunPosition::samples, "samples"};
}

Against time_taken(const std::vector<RunRecord>& runs) {
  double most = 0;
  for (const RunRecord& run : runs) most = std::max(most, farthest(run.steps, &RunPosition::seconds));
  if (most >= 2 * 3600) return {&RunPosition::seconds, "hours", 3600};
  return most >= 2 * 60 ? Against{&RunPosition::seconds, "minutes", 60}
                        : Against{&RunPosition::seconds, "seconds"};
}

/// A line through the medians of neighbouring steps.
Line curve(const std::string& name, const std::vector<LoggedStep>& steps, double LoggedStep::*value,
           const Against& against) {
  Line line{.name = name, .dots = false};
  const std::size_t together = (steps.size() + kMostMarks - 1) / kMostMarks;
  for (std::size_t from = 0; from < steps.size(); from += together) {
    std::vector<double> values;
    const std::size_t to = std::min(steps.size(), from + together);
    for (std::size_t step = from; step < to; ++step)
      if (std::isfinite(steps[step].*value)) values.push_back(steps[step].*value);
    const double x = steps[to - 1].at.*against.place / against.unit;
    if (!values.empty() && std::isfinite(x)) line.marks.push_back({x, {.value = median(values)}});
  }
  return line;
}

std::string loss_chart(const std::vector<RunRecord>& runs, const Against& against,
                       const std::string& note = "") {
  LineChart chart{.title = "Training loss",
                  .x_label = against.label,
                  .y_label = "loss",
                  .from_zero = false,
                  .note = note};
  for (const RunRecord& run : runs)
    chart.lines.push_back(curve(run.name, run.steps, &LoggedStep::loss, against));
  return svg(chart);
}

std::string loss_figure(const std::vector<RunRecord>& runs, const Against& against) {
  return html_figure(loss_chart(runs, against),
                     "Loss per logged step; long runs are smoothed with the median of neighbouring steps.");
}

/// The first logged step allocates and warms caches.
std::string time_figure(const std::vector<RunRecord>& runs, const Against& against) {
  LineChart chart{.title = "Step time", .x_label = against.label, .y_label = "ms"};
  for (const RunRecord& run : runs) {
    const std::size_t cold = std::min<std::size_t>(1, run.steps.size());
    const std::vector<LoggedStep> warm(run.steps.begin() + static_cast<std::ptrdiff_t>(cold),
                                       run.steps.end());
    chart.lines.push_back(curve(run.name, warm, &LoggedStep::ms, against));
  }
  return html_figure(svg(chart), "Time per logged step, excluding the first.");
}

std::string rate_figure(const std::vector<RunRecord>& runs, const Against& against) {
  LineChart chart{.title = "Learning rate", .x_label = against.label, .y_label = "learning rate"};
  for (const RunRecord& run : runs)
    if (run.of_script && std::ranges::any_of(run.steps, [](const LoggedStep& step) { return step.rate > 0; }))
      chart.lines.push_back(curve(run.name, run.steps, &LoggedStep::rate, against));
  return html_figure(svg(chart), "Of the first parameter group of the script's optimizer.");
}

std::string metric_chart(const std::vector<RunRecord>& runs, const std::string& metric,
                         const Against& against) {
  LineChart chart{
      .title = "Evaluation: " + metric, .x_label = against.label, .y_label = metric, .from_zero = false};
  for (const RunRecord& run : runs) {
    Line line{.name = run.name};
    for (const LoggedEvaluation& each : run.evaluations)
      if (const double x = each.at.*against.place / against.unit; each.metric == metric && std::isfinite(x))
        line.marks.push_back({x, {.value = each.value}});
    if (!line.marks.empty()) chart.lines.push_back(line);
  }
  return svg(chart);
}

/// Runs may have different metrics.
std::set<std::string> metrics_of(const std::vector<RunRecord>& runs) {
  std::set<std::string> metrics;
  if (runs.size() == 1 && runs.front().evaluations.size() < 2) return metrics;  // the table has the value
  for (const RunRecord& run : runs)
    for (const LoggedEvaluation& each : run.evaluations)
      if (!each.metric.empty()) metrics.insert(each.metric);
  return metrics;
}

std::string noise_figure(const std::vector<RunRecord>& runs, const Against& against) {
  LineChart chart{.title = "Gradient noise scale", .x_label = against.label, .y_label = "samples"};
  for (const RunRecord& run : runs) {
    Line line{.name = run.name};
    for (const LoggedEvaluation& each : run.noise)
      if (const double x = each.at.*against.place / against.unit; std::isfinite(x))
        line.marks.push_back({x, {.value = each.value}});
    if (!line.marks.empty()) chart.lines.push_back(line);
  }
  return html_figure(svg(chart),
                     "Estimates the critical batch size: much smaller batches need more steps, much larger "
                     "ones need more samples.");
}

std::string throughput_figure(const std::vector<RunRecord>& runs, const Against& against) {
  LineChart chart{.title = "Throughput", .x_label = against.label, .y_label = kSpeed};
  for (const RunRecord& run : runs) {
    std::vector<LoggedStep> points;
    for (const LoggedEvaluation& each : run.throughput) points.push_back({.at = each.at, .rate = each.value});
    if (points.size() > 1) chart.lines.push_back(curve(run.name, points, &LoggedStep::rate, against));
  }
  return html_figure(svg(chart), "Of all ranks, including the time of evaluations and checkpoints.");
}

std::string memory_figure(const std::vector<RunRecord>& runs) {
  constexpr double kGiB = 1 << 30;
  LineChart chart{.title = "Host memory", .x_label = "minutes", .y_label = "GiB"};
  for (const RunRecord& run : runs) {
    Line line{.name = run.name, .dots = false}, limit{.name = "limit", .ideal = true, .dots = false};
    double earlier_s = 0;
    // The limit is drawn only if it is near, because a distant limit would flatten the curve.
    bool is_near_limit = false;
    for (const trainer::UsageRecord& launch : run.usage) {
      for (const auto& [seconds, bytes] : launch.history) {
        const double minutes = (earlier_s + seconds) / 60;
        line.marks.push_back({minutes, {.value = static_cast<double>(bytes) / kGiB}});
        limit.marks.push_back({minutes, {.value = static_cast<double>(launch.available_bytes) / kGiB}});
      }
      earlier_s += launch.seconds;
      is_near_limit = is_near_limit || launch.peak_bytes > launch.available_bytes / 4;
    }
    if (line.marks.size() < 2) continue;
    chart.lines.push_back(line);
    if (runs.size() == 1 && is_near_limit) chart.lines.push_back(limit);
  }
  return html_figure(svg(chart),
                     "Of the fullest node, without the page cache, over the time of all launches.");
}

/// Against samples on the left, against time on the right.
std::string figures_of(const std::vector<RunRecord>& runs) {
  const Against samples = samples_seen(runs), time = time_taken(runs);
  std::string figures = loss_figure(runs, samples) + loss_figure(runs, time);
  for (const std::string& metric : metrics_of(runs))
    for (const Against& against : {samples, time})
      figures += html_figure(metric_chart(runs, metric, against), "Measured on the evaluation split.");
  return figures + time_figure(runs, samples) + throughput_figure(runs, samples) +
         rate_figure(runs, samples) + noise_figure(runs, samples) + memory_figure(runs);
}

/// Removes the parts that all names have, as in the directories of a sweep: "batch=64,compress.name=int8".
void shorten_names(std::vector<RunRecord>& runs) {
  std::vector<std::vector<std::string>> parts(runs.size());
  for (std::size_t run = 0; run < runs.size(); ++run) parts[run] = list_items(runs[run].name);
  const auto is_common = [&](const std::string& part) {
    return runs.size() > 1 &&
           std::ranges::all_of(parts, [&](const auto& each) { return std::ranges::count(each, part) > 0; });
  };
  for (std::size_t run = 0; run < runs.size(); ++run) {
    std::vector<std::string> own = parts[run];
    std::erase_if(own, is_common);
    if (!own.empty()) runs[run].name = fmt::format("{}", fmt::join(own, ", "));
  }
}

std::string settings_text_of(const RunRecord& run) {
  std::string text;
  for (const auto& [key, value] : run.settings) text += key + ": " + value + "\n";
  return text;
}

}  // namespace

std::string curves_figure(std::vector<RunRecord> runs) {
  shorten_names(runs);
  const Against time = time_taken(runs);
  std::set<std::string> links;
  for (const RunRecord& run : runs)
    for (const auto& [name, value] : run.facts)
      if (name == "simulated link") links.insert(value);
  const std::string note =
      links.empty() ? "" : fmt::format("The network is simulated: {}.", fmt::join(links, "; "));
  std::vector<std::string> charts{loss_chart(runs, time, note)};
  for (const std::string& metric : metrics_of(runs)) charts.push_back(metric_chart(runs, metric, time));
  return svg_panels("Loss and evaluations against time", charts);
}

Table results_table(const std::vector<RunRecord>& runs) {
  Table table{.title = "Results", .headers = names_of(runs)};
  for (const RunRecord& run : runs)
    for (const auto& fact : run.facts) {
      const std::string& name = fact.first;
      auto row = std::ranges::find_if(table.rows, [&](const auto& each) { return each.front() == name; });
      if (row == table.rows.end()) row = table.rows.insert(row, std::vector<std::string>(runs.size() + 1));
      row->front() = name;
      (*row)[static_cast<std::size_t>(&run - runs.data()) + 1] = fact.second;
    }
  return table;
}

Table differences_table(const std::vector<RunRecord>& runs) {
  Table table{.title = "Settings that differ", .headers = names_of(runs)};
  std::set<std::string> keys;
  for (const RunRecord& run : runs)
    for (const auto& [key, value] : run.settings) keys.insert(key);
  for (const std::string& key : keys) {
    std::vector<std::string> row{key};
    for (const RunRecord& run : runs) {
      const auto found = run.settings.find(key);
      row.push_back(found == run.settings.end() ? "-" : found->second);
    }
    if (std::ranges::any_of(row.begin() + 1, row.end(), [&](const auto& each) { return each != row[1]; }))
      table.rows.push_back(row);
  }
  return table;
}

std::string ranking_page(const Ranking& ranking) {
  constexpr std::size_t kMostCurves = 7;  // as many as there are colours
  std::string body = html_list(ranking.summary) + html_table(ranking.table);
  if (!ranking.unfinished.rows.empty()) body += html_table(ranking.unfinished);
  std::vector<RunRecord> best;
  for (const RunRecord& run : ranking.runs)
    if (best.size() < kMostCurves && run.status != "failed" && !run.steps.empty()) best.push_back(run);
  if (best.empty()) return html_page("Ranking of training runs", body);
  body += "<h2>The best runs</h2>\n<div class=\"figures\">\n" + figures_of(best) + "</div>\n";
  body += html_details("all settings of " + best.front().name, settings_text_of(best.front()));
  return html_page("Ranking of training runs", body);
}

std::string runs_page(const std::vector<RunRecord>& runs, const Comparison& comparison) {
  std::string body;
  if (!comparison.words.empty()) body += html_list(comparison.words) + html_table(comparison.table);
  body += html_table(results_table(runs));
  if (const Table differences = differences_table(runs); !differences.rows.empty())
    body += html_table(differences);
  if (const std::string diagnosis = diagnosis_part(runs); !diagnosis.empty())
    body += diagnosis + "<h2>Curves</h2>\n";
  body += "<div class=\"figures\">\n" + figures_of(runs) + "</div>\n";
  for (const RunRecord& run : runs) body += evaluation_part(run.last, runs.size() > 1 ? run.name : "");
  for (const RunRecord& run : runs) {
    if (!run.notes.empty()) body += "<h2>Notes for " + html_text(run.name) + "</h2>\n" + html_list(run.notes);
    if (!run.settings.empty()) body += html_details("all settings of " + run.name, settings_text_of(run));
  }
  return html_page(runs.size() == 1 ? "Training run " + runs.front().name : "Training runs", body);
}

}  // namespace lockstep::report
