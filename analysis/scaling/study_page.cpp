// report.html of a study: the text to paste, then the diagnosis and advice.
#include <spdlog/fmt/fmt.h>

#include <utility>

#include "analysis/report/page.h"
#include "analysis/scaling/study_report.h"
#include "core/text.h"

namespace lockstep::scaling {

namespace {

std::string launches_text(const Study& study) {
  std::string text;
  for (const Point& point : study.points) {
    text += fmt::format("{}{}{}:", ranks_text(point.ranks), batch_text(point, ", batch "),
                        settings_text(point.settings, ", "));
    for (const Launch& launch : point.launches)
      text += fmt::format(" {:.4g} ms ({} steps, {} warm-up steps excluded);", launch.step_ms, launch.steps,
                          launch.left_out);
    text += '\n';
  }
  return text;
}

constexpr auto kFactorsExplained = R"(<ul>
<li>The factors show where time is lost in the traced steps. They explain the efficiency, but their product
differs from it: tracing slows a step down, and the reference has losses of its own.</li>
<li>The serial fraction is the Karp-Flatt metric. If it grows with the number of ranks, parallel overhead is
growing.</li></ul>
)";

}  // namespace

std::string study_page(const Study& study, const StudyReport& report) {
  // The page has the disclosures once, so its figures do not repeat them.
  std::vector<std::string> figures;
  for (const StudyFigure& figure : study_figures(study, rows_of(study), ""))
    if (!figure.svg.empty()) figures.push_back(report::html_figure(figure.svg, figure.caption));
  std::string body = report::html_list(report.headline);
  if (!figures.empty()) body += "<div class=\"figures\">\n" + std::exchange(figures.front(), "") + "</div>\n";
  if (!report.disclosures.empty())
    body += "<p class=\"caveat\">" + report::html_text(report.disclosures) + "</p>\n";
  for (const Table& table : report.tables) body += report::html_table(table);
  body += "<h2>Details and caveats</h2>\n" + report::html_list(report.details) + "<div class=\"figures\">\n" +
          join_texts(figures, "");
  body += "</div>\n<h2>Method</h2>\n" + report::html_list(report.method) + "<h2>System</h2>\n" +
          report::html_list(report.system);
  if (!report.placement.rows.empty()) body += report::html_table(report.placement);
  body += "<section class=\"advice\"><h2>Diagnosis and advice (not for the proposal)</h2>\n" +
          report::html_list(report.advice);
  for (const Table& table : report.advice_tables) body += report::html_table(table);
  if (!study.script || !report.advice_tables.empty()) body += kFactorsExplained;
  body += report::html_details("all launches", launches_text(study));
  if (!study.script) body += report::html_details("all settings", study.config);
  return report::html_page(report.title, body + "</section>\n");
}

}  // namespace lockstep::scaling
