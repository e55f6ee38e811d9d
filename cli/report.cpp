// lockstep report RUN_DIR... [--compare] [--rank-by RESULT] [--output FILE]
#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <iterator>

#include "analysis/report/chart.h"
#include "analysis/report/page.h"
#include "analysis/report/runs_page.h"
#include "analysis/report/runs_text.h"
#include "analysis/report/stored_run.h"
#include "analysis/scaling/study_report.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/scale/scale_arguments.h"
#include "core/system/input_file.h"
#include "core/system/path_text.h"
#include "data/hdf5/output_file.h"

namespace lockstep::cli {

namespace {

namespace fs = std::filesystem;

cxxopts::Options report_usage() {
  cxxopts::Options options(
      "lockstep report",
      "Writes a self-contained HTML report for training runs, ranks the runs of a sweep, or rewrites the\n"
      "report, tables and figures of a scaling study.\n");
  options.positional_help("RUN_DIR...").show_positional_help();
  options.add_options()  //
      ("runs", "run directories, a directory of runs to rank, or the directory of one scaling study",
       cxxopts::value<std::vector<std::string>>())  //
      ("compare",
       "test whether the second run is faster or better than the first; each may also be a directory of runs "
       "with different seeds")  //
      ("rank-by",
       "rank the runs by this evaluation metric, samples/s or seconds; NAME=min or NAME=max gives its "
       "direction (default: the time to train.until, "
       "else the primary metric)",
       cxxopts::value<std::string>()->default_value(""))  //
      ("min-efficiency", "for a scaling study: name the largest size that keeps this efficiency",
       cxxopts::value<double>())  //
      ("o,output",
       "output file: a page, or FILE.svg for only the curves against time (default: RUN_DIR/report.html, or "
       "./report.html for several runs)",
       cxxopts::value<std::string>()->default_value(""))  //
      ("h,help", "show this help");
  options.parse_positional({"runs"});
  return options;
}

/// The run itself, or the runs in the folder, by name.
std::vector<std::string> repeats_in(const std::string& folder) {
  std::vector<std::string> found;
  if (!report::is_run_directory(folder))
    for (const fs::path& entry : directory_entries(folder))
      if (report::is_run_directory(entry)) found.push_back(entry);
  return found.empty() ? std::vector<std::string>{folder} : found;
}

std::vector<std::string> all_runs(const std::vector<std::string>& directories) {
  std::vector<std::string> all;
  for (const std::string& directory : directories)
    std::ranges::move(repeats_in(directory), std::back_inserter(all));
  return all;
}

/// Runs whose folders have one name are called by their paths.
std::vector<report::RunRecord> runs_in(const std::vector<std::string>& directories) {
  std::vector<report::RunRecord> runs;
  for (const std::string& directory : directories) runs.push_back(report::read_run(directory));
  const auto alike = [&](const std::string& name) {
    return std::ranges::count(runs, name, &report::RunRecord::name) > 1;
  };
  std::vector<std::string> names;
  for (std::size_t run = 0; run < runs.size(); ++run)
    names.push_back(alike(runs[run].name) ? directories[run] : runs[run].name);
  for (std::size_t run = 0; run < runs.size(); ++run) runs[run].name = names[run];
  return runs;
}

std::string page_of_comparison(const std::vector<std::string>& folders) {
  if (folders.size() != 2)
    throw Error(Fault::config, "--compare needs two runs, or two directories of runs",
                "run `lockstep report A B --compare`");
  const std::vector<std::string> before = repeats_in(folders[0]), after = repeats_in(folders[1]);
  std::vector<std::string> both = before;
  both.insert(both.end(), after.begin(), after.end());
  const std::vector<report::RunRecord> runs = runs_in(both);
  const auto end_of_first = runs.begin() + static_cast<std::ptrdiff_t>(before.size());
  const auto name = [](const std::string& folder) {
    const fs::path path = fs::absolute(folder).lexically_normal();
    return (path.has_filename() ? path : path.parent_path()).filename().string();
  };
  const bool alike = name(folders[0]) == name(folders[1]);
  const report::Comparison comparison =
      report::compared({alike ? folders[0] : name(folders[0]), {runs.begin(), end_of_first}},
                       {alike ? folders[1] : name(folders[1]), {end_of_first, runs.end()}});
  std::printf("%s\n", report::terminal_table(comparison.table).c_str());
  for (const std::string& sentence : comparison.words) std::printf("%s\n", sentence.c_str());
  return report::runs_page(runs, comparison);
}

/// Replaces the page that stands there, but no file of others.
void write_page(const std::string& output, const std::string& page) {
  data::check_output(output, Fault::config);
  scaling::write_output(output, page);
}

/// A page, and what the terminal is told of it.
struct RenderedReport {
  std::string page, summary = {};
};

/// A few runs are shown side by side. More would need sideways scrolling, so they are ranked.
RenderedReport report_of_runs(const std::vector<std::string>& directories, const std::string& rank_by) {
  constexpr std::size_t kMostSideBySide = 4;
  const std::vector<std::string> all = all_runs(directories);
  const std::vector<report::RunRecord> runs = runs_in(all);
  if (all == directories && runs.size() <= kMostSideBySide && rank_by.empty())
    return {report::runs_page(runs), report::runs_text(runs)};
  const report::Ranking ranking = report::rank_runs(runs, rank_by);
  return {report::ranking_page(ranking), report::ranking_text(ranking)};
}

bool is_study(const std::string& directory) { return fs::exists(directory + "/scaling.json"); }

/// With --output, only the page is written.
void report_study(const std::string& folder, const std::string& output, const cxxopts::ParseResult& words) {
  scaling::Study study = scaling::load_study(folder + "/scaling.json");
  study.min_efficiency = min_efficiency_of(words).value_or(study.min_efficiency);
  const scaling::StudyReport report = scaling::study_report(study);
  write_page(output, scaling::study_page(study, report));
  const std::string written =
      words.count("output") > 0 ? output : scaling::write_report(study, report, folder);
  std::printf("%swrote %s\n", scaling::terminal_text(report).c_str(), written.c_str());
}

/// Returns the figure of a study that has the name of `output`, or else its curves, or else its first one.
std::string study_figure(const std::string& folder, const std::string& output) {
  std::vector<scaling::StudyFigure> figures =
      scaling::study_report(scaling::load_study(folder + "/scaling.json")).figures;
  std::erase_if(figures, [](const scaling::StudyFigure& each) { return each.svg.empty(); });
  for (const std::string& name : {fs::path(output).filename().string(), std::string("curves.svg")})
    if (const auto found = std::ranges::find(figures, name, &scaling::StudyFigure::file);
        found != figures.end())
      return found->svg;
  return figures.empty() ? "" : figures.front().svg;
}

void write_figure(const std::vector<std::string>& directories, const std::string& output) {
  const bool of_study = directories.size() == 1 && is_study(directories.front());
  const std::string figure = of_study ? study_figure(directories.front(), output)
                                      : report::curves_figure(runs_in(all_runs(directories)));
  if (figure.empty())
    throw Error(Fault::config, "there is nothing to draw in '" + directories.front() + "'",
                "a figure needs logged steps or measurements");
  write_page(output, report::svg_file(figure));
  std::printf("wrote %s\n", output.c_str());
}

int run_report(Context& context) {
  const auto words = parse_words(report_usage(), context);
  if (!words || !context.works_alone()) return 0;
  if (words->count("runs") == 0)
    throw Error(Fault::config, "no run directory given", "run `lockstep report RUN_DIR`");
  std::vector<std::string> directories;
  for (const std::string& path : (*words)["runs"].as<std::vector<std::string>>())
    directories.push_back(expand_path(path));
  std::string output = path_word(*words, "output");
  if (output.empty())
    output =
        directories.size() == 1 ? (fs::path(directories.front()) / "report.html").string() : "report.html";
  const bool compares = words->count("compare") > 0;
  if (output.ends_with(".svg") && !compares && words->count("rank-by") == 0) {
    write_figure(directories, output);
    return 0;
  }
  data::check_extension(output, "a report as HTML", {".html", ".htm"});
  if (const auto study = std::ranges::find_if(directories, is_study);
      study != directories.end() && !compares) {
    if (directories.size() > 1)
      throw Error(
          Fault::config,
          "'" + *study +
              "' contains a scaling study, which cannot be combined with other directories in one report",
          "run `lockstep report` on it separately");
    report_study(*study, output, *words);
    return 0;
  }
  const RenderedReport report = compares ? RenderedReport{page_of_comparison(directories)}
                                         : report_of_runs(directories, (*words)["rank-by"].as<std::string>());
  write_page(output, report.page);
  std::printf("%swrote %s\n", report.summary.c_str(), output.c_str());
  return 0;
}

}  // namespace

const Command kReport{"report", "write an HTML report for runs, a sweep or a scaling study", run_report};

}  // namespace lockstep::cli
