// report.html of a study: the text to paste, then the diagnosis and advice.
#include <spdlog/fmt/fmt.h>

#include "tools/report/page.h"
#include "tools/scaling/study_report.h"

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
  std::string body;
  if (!report.disclosures.empty())
    body = "<p class=\"caveat\">" + report::html_text(report.disclosures) + "</p>\n";
  body += report::html_list(report.findings);
  for (const Table& table : report.tables) body += report::html_table(table);
  body += "<div class=\"figures\">\n";
  for (const StudyFigure& figure : report.figures) body += report::html_figure(figure.svg, figure.caption);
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
