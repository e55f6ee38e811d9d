// The report of a study. Its content is assembled once and then written for the terminal and as HTML,
// Markdown, LaTeX, CSV and SVG. Advice appears only in the terminal and in its own section of the HTML page.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/escape.h"
#include "analysis/scaling/study.h"
#include "analysis/scaling/study_figures.h"

namespace lockstep::scaling {

struct StudyReport {
  std::string title;
  std::string disclosures;                               ///< see caveats.h; empty: none
  std::vector<std::string> findings;                     ///< with the forecast and the caveats
  std::vector<std::string> headline = {}, details = {};  ///< see findings.h; the findings that it lacks
  std::vector<std::string> caveats = {};                 ///< those of `details` that the terminal shows first
  Table summary = {};
  std::vector<Table> tables;
  std::vector<StudyFigure> figures;
  std::vector<std::string> method;  ///< what the columns mean
  std::vector<std::string> system;  ///< hardware, software, model and data
  Table placement;
  std::vector<std::string> advice;
  std::vector<Table> advice_tables;
  /// For tables that are shown without the findings: what limits all of them, and those with forecasts.
  std::string unrepeated = {}, extrapolation = {};
  bool ends_with_conclusion = false;  ///< the terminal shows the method, and then the first finding last
};
[[nodiscard]] StudyReport study_report(const Study& study);

/// One screen: the headline, a summary and as many caveats as fit.
[[nodiscard]] std::string terminal_text(const StudyReport& report);
/// report.html, which also lists every launch and setting of `study`.
[[nodiscard]] std::string study_page(const Study& study, const StudyReport& report);

struct ReportFile {
  std::string name;
  std::string text;  ///< empty: this study has no such file
};
[[nodiscard]] std::vector<ReportFile> report_files(const Study& study, const StudyReport& report);

/// Replaces the files in `folder`, each atomically, and returns a line on them for the user. Throws
/// Fault::config if one cannot be written.
std::string write_report(const Study& study, const StudyReport& report, const std::string& folder);

}  // namespace lockstep::scaling
