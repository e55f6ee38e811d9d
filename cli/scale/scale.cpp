// lockstep scale CONFIG --ranks 1,2,4 [--mode strong|weak|both] [--sweep KEY=VALUE,...] [--forecast 64,1024]
//
// Trains for some steps on each number of ranks, several times in turn, and reports how that scales.
#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <optional>
#include <sstream>
#include <thread>

#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/recipe.h"
#include "cli/scale/scale_arguments.h"
#include "cli/scale/scale_calibration.h"
#include "cli/scale/scale_forecast.h"
#include "cli/version.h"
#include "comm/worlds.h"
#include "core/system/output.h"
#include "tools/report/page.h"
#include "tools/scaling/findings.h"
#include "tools/scaling/forecast_text.h"
#include "tools/scaling/machine.h"
#include "tools/scaling/study_page.h"
#include "tools/scaling/tables.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/builtin/workload.h"
#include "trainer/files/run_lock.h"
#include "trainer/metric/target.h"
#include "trainer/setup/compression.h"

namespace lockstep::programs {

namespace {

namespace fs = std::filesystem;
using scaling::Point;
using scaling::Study;

/// What times a launch: no target ends it either.
std::vector<std::string> timing_of(const cxxopts::ParseResult& words) {
  std::vector<std::string> timing = scaling::timing_settings(load_config(words), steps_of(words));
  for (const Setting& goal : trainer::target_settings())
    timing.push_back("train.until." + std::string(goal.key) + "=0");
  return timing;
}

/// Leaves out combinations of a sweep whose parts do not go together, and returns a sentence for each.
/// Refuses the sweep when none is left.
std::vector<std::string> leave_out_impossible(const cxxopts::ParseResult& words, scaling::Wanted& wanted) {
  std::vector<std::string> notes;
  std::vector<std::vector<std::string>> possible;
  std::optional<Error> refusal;
  for (const std::vector<std::string>& settings : wanted.settings) {
    std::vector<std::string> timed = timing_of(words);
    timed.insert(timed.end(), settings.begin(), settings.end());
    const Config config = load_config(words, timed);
    try {
      if (wanted.ranks.back() > 1)
        trainer::require_plan(config, {});
      else
        trainer::require_none(trainer::momentum_conflicts(config));
      possible.push_back(settings);
    } catch (const Error& error) {
      refusal = error;
      notes.push_back("Skipped " + scaling::settings_text(settings) + ": " + error.what() + ".");
    }
  }
  if (possible.empty() && refusal) throw Error(*refusal);
  wanted.settings = std::move(possible);
  return notes;
}

Study planned(const cxxopts::ParseResult& words, const Config& config) {
  scaling::Wanted wanted = wanted_of(words, config);
  const std::vector<std::string> left_out = leave_out_impossible(words, wanted);
  Study study = scaling::plan_study(wanted);
  study.notes = left_out;
  study.launcher = launcher_text(words);
  return study;
}

/// Refuses points that training would refuse, before the first launch.
void check_points(const Study& study, const cxxopts::ParseResult& words,
                  const std::vector<std::string>& timing, const Config& config) {
  for (const Point& point : study.points) {
    std::vector<std::string> settings = timing;
    std::ranges::move(scaling::point_settings(config, point), std::back_inserter(settings));
    const Config wanted = load_config(words, settings);
    const trainer::RunPlan plan = trainer::require_plan(wanted, {.ranks = point.ranks});
    if (point.ranks > 1) scaling::check_period(wanted, plan.sync.interval(), steps_of(words));
  }
}

/// Makes the folder of a study, or finds an earlier one there.
void open_folder(const std::string& folder) {
  std::error_code refusal;
  fs::create_directories(folder, refusal);
  if (!refusal && (fs::exists(folder + "/scaling.json") || fs::is_empty(folder, refusal))) return;
  throw Error(Fault::config,
              "'" + folder + "' cannot be used for a scaling study: " +
                  (refusal ? refusal.message() : "the directory is not empty"),
              "choose another directory with --output");
}

/// Other launchers and hosts have other times.
void keep_launcher(const std::string& folder, const Study& before, Study& study) {
  if (!before.launcher.empty() && before.launcher != study.launcher)
    throw Error(Fault::config,
                "'" + folder + "' contains a study launched with '" + before.launcher + "', not '" +
                    study.launcher + "'",
                "choose another directory with --output, or delete this one");
  study.launcher = before.launcher;
}

/// Takes over the launches of an earlier call, if they were set up alike.
void take_earlier(const std::string& folder, const Config& config, Study& study) {
  const std::string file = folder + "/scaling.json";
  std::ifstream in(file);
  if (!in) return;
  const Study before = scaling::read_study({std::istreambuf_iterator<char>(in), {}}, file);
  // One without launches binds nobody.
  if (std::ranges::all_of(before.points, [](const Point& point) { return point.launches.empty(); })) return;
  const Config then = Config::parse(before.config, file, {}, trainer::config_schema());
  const std::vector<std::string> changes = config.changes_since(then);
  if (!changes.empty())
    throw Error(Fault::config,
                "'" + folder + "' contains a study with different settings: " + changes.front(),
                "choose another directory with --output, or delete this one");
  keep_launcher(folder, before, study);
  scaling::take_launches(before, study);
  study.machine = before.machine;
  for (const std::string& note : before.notes) study.add_note(note);
}

/// All files of the study, and what a terminal shows of it.
void report(Study& study, const std::string& folder) {
  const std::vector<scaling::Row> rows = scaling::rows_of(study);
  const std::vector<std::string> findings = scaling::findings_of(study, rows);
  save_study(study, folder);
  const std::pair<const char*, std::string> files[] = {
      {"scaling.csv", scaling::csv_text(rows)},
      {"scaling.md", scaling::markdown_text(study, rows, findings)},
      {"report.html", scaling::study_page(study, rows, findings)}};
  for (const auto& [name, text] : files)
    if (const std::error_code refusal = replace_file(folder + "/" + name, text))
      throw Error(Fault::config, "cannot write '" + folder + "/" + name + "': " + refusal.message(),
                  "choose another --output");
  for (const scaling::Table& table : scaling::speed_tables(rows))
    std::printf("\n%s", scaling::terminal_table(table).c_str());
  if (const scaling::Table factors = scaling::factor_table(rows); !factors.rows.empty())
    std::printf("\n%s", scaling::terminal_table(factors).c_str());
  for (const scaling::Table& table : scaling::forecast_tables(study.outlook))
    std::printf("\n%s", scaling::terminal_table(table).c_str());
  std::printf("\n");
  for (const std::string& finding : findings) std::printf("%s\n", finding.c_str());
  std::printf("results  %s/report.html, scaling.md, scaling.csv, scaling.json\n", folder.c_str());
}

/// What each launch is told, but for its point.
std::vector<std::string> launch_words(const cxxopts::ParseResult& words,
                                      const std::vector<std::string>& timing) {
  std::vector<std::string> all{"train", find_recipe(path_word(words, "config")).file};
  if (words.count("set") > 0)
    for (const std::string& setting : words["set"].as<std::vector<std::string>>())
      all.insert(all.end(), {"--set", setting});
  for (const std::string& setting : timing) all.insert(all.end(), {"--set", setting});
  return all;
}

/// The version and its libraries on one line.
std::string build_fact() {
  std::string fact;
  std::istringstream words(version_text());
  for (std::string line; std::getline(words, line);) {
    std::istringstream parts(line);
    std::string text;
    for (std::string word; parts >> word;) text += (text.empty() ? "" : " ") + word;
    fact += (fact.empty() ? "build: " : ", ") + text;
  }
  return fact;
}

void describe(const Config& config, const std::string& name, const Rounds& rounds, Study& study) {
  study.recipe = name;
  study.config = config.resolved();
  study.add_facts(scaling::host_facts());
  study.add_facts({build_fact()});
  const int cores = static_cast<int>(std::thread::hardware_concurrency());
  const int most = std::ranges::max_element(study.points, {}, &Point::ranks)->ranks;
  if (rounds.local_only && most > cores)
    study.add_note("Up to " + std::to_string(most) + " ranks shared " + std::to_string(cores) +
                   " cores: expect no speed-up with more ranks than cores.");
}

int stopped_by(const std::string& signal) {
  std::printf("stopped by %s: run the same command again to resume\n", signal.c_str());
  return trainer::kStoppedExitCode;
}

int run_scale(Context& context) {
  if (!context.works_alone()) return 0;
  static const trainer::SignalWatch& signals = *new trainer::SignalWatch;
  const auto words = parse_words(scale_usage(), context);
  if (!words) return 0;
  keep_threads_equal(*words);
  const std::vector<std::string> timing = timing_of(*words);
  const Config config = load_config(*words, timing);
  const std::string name = fs::path((*words)["config"].as<std::string>()).stem().string();
  Study study = planned(*words, config);
  if ((*words)["minutes"].as<double>() > 0) check_points(study, *words, timing, config);
  const ForecastRequest request = parse_forecast_request(*words);
  if (!request.ranks.empty()) load_python_model(context, config);
  check_forecast(request, load_config(*words, study.curves.front().settings));
  Rounds rounds = rounds_of(*words, name);
  rounds.words = launch_words(*words, timing);
  rounds.config = &config;
  open_folder(rounds.folder);
  trainer::RunLock claim;
  claim.take(rounds.folder);
  take_earlier(rounds.folder, config, study);
  describe(config, name, rounds, study);
  save_study(study, rounds.folder);
  if (const std::string made = trainer::generate_missing_data(config, *comm::make_self_world());
      !made.empty())
    std::printf("%s\n", made.c_str());
  if (!measure(rounds, signals, study)) return stopped_by(signals.name());
  const int max_ranks = wanted_of(*words, config).ranks.back();
  if (!calibrate(rounds, signals, study, max_ranks)) return stopped_by(signals.name());
  study.outlook = outlook_of(request, study, rounds.folder);
  report(study, rounds.folder);
  return 0;
}

}  // namespace

const Command kScale{"scale", "measure strong and weak scaling and find the bottlenecks", run_scale};

}  // namespace lockstep::programs
