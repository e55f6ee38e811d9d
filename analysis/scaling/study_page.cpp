// report.html of a study: a page to hand in, with the answer and four figures. All else is folded.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <utility>

#include "analysis/report/page.h"
#include "analysis/scaling/study_report.h"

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

std::string figures_html(const std::vector<StudyFigure>& figures) {
  std::string html;
  for (const StudyFigure& figure : figures) html += report::html_figure(figure.svg, figure.caption);
  return html.empty() ? "" : "<div class=\"figures\">\n" + html + "</div>\n";
}

std::string tables_html(const std::vector<Table>& tables) {
  std::string html;
  for (const Table& table : tables)
    if (!table.rows.empty()) html += report::html_table(table);
  return html;
}

std::string folded(const std::string& title, const std::string& html) {
  return html.empty() ? "" : "<details><summary>" + title + "</summary>\n" + html + "</details>\n";
}

/// Removes the figures for the open page from `all`, and returns them. The first four that the study has.
std::vector<StudyFigure> take_main_figures(std::vector<StudyFigure>& all, const std::vector<Row>& rows) {
  constexpr std::size_t kMainFigures = 4;
  std::vector<StudyFigure> main;
  for (const std::string file : {"efficiency.svg", "forecast.svg", "breakdown.svg", "bandwidth.svg",
                                 "time-to-target.svg", "curves.svg", "bytes.svg"}) {
    const auto found = std::ranges::find(all, file, &StudyFigure::file);
    if (found == all.end() || found->svg.empty() || main.size() == kMainFigures) continue;
    const StudyFigure shorter = file == "breakdown.svg" ? short_breakdown(rows) : StudyFigure();
    main.push_back(shorter.svg.empty() ? std::exchange(*found, {}) : shorter);
  }
  return main;
}

std::string advice_html(const Study& study, const StudyReport& report) {
  std::string html = report::html_list(report.advice) + tables_html(report.advice_tables);
  if (!study.script || !report.advice_tables.empty()) html += kFactorsExplained;
  html += report::html_details("all launches", launches_text(study));
  return study.script ? html : html + report::html_details("all settings", study.config);
}

}  // namespace

std::string study_page(const Study& study, const StudyReport& report) {
  const std::vector<Row> rows = rows_of(study);
  // The page has the disclosures once, so its figures do not repeat them.
  std::vector<StudyFigure> figures = study_figures(study, rows, "");
  std::string body = report::html_list(report.headline);
  // The table of a choice is its answer.
  if (study.chooses) body += tables_html(report.tables);
  body += figures_html(take_main_figures(figures, rows));
  if (!report.disclosures.empty())
    body += "<p class=\"caveat\">" + report::html_text(report.disclosures) + "</p>\n";
  if (!study.chooses) body += folded("Tables", tables_html(report.tables));
  body += folded("Details and caveats", report::html_list(report.details));
  body += folded("More figures", figures_html(figures));
  body += folded("Method", report::html_list(report.method));
  body += folded("System", report::html_list(report.system) + tables_html({report.placement}));
  body += folded("Diagnosis and advice (not for the proposal)", advice_html(study, report));
  return report::html_page(report.title, body);
}

}  // namespace lockstep::scaling
