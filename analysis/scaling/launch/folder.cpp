#include "analysis/scaling/launch/folder.h"

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <thread>
#include <utility>

#include "analysis/scaling/choice.h"
#include "analysis/scaling/launch/jobs.h"
#include "analysis/scaling/launch/rounds.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/script_study.h"
#include "analysis/scaling/study_report.h"
#include "comm/worlds.h"
#include "core/system/exit_codes.h"
#include "core/system/host_clock.h"
#include "job/files/run_file_names.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/metric/target.h"

namespace lockstep::scaling {

namespace {

namespace fs = std::filesystem;

constexpr const char* kOtherDirectory = "choose another directory with --output, or delete this one";

/// Job options may change: a longer time limit, another account. So may data.generate, which only matters
/// while the data is missing.
void require_same_config(const std::string& folder, const std::string& before, const std::string& now) {
  const auto parsed = [&](const std::string& text) {
    return Config::parse(text, folder + "/scaling.json", {}, trainer::config_schema());
  };
  for (const std::string& change : trainer::changed_settings(parsed(now), parsed(before)))
    if (!change.starts_with("slurm.") && !change.starts_with("data.generate "))
      throw Error(Fault::config, "'" + folder + "' contains a study with different settings: " + change,
                  kOtherDirectory);
}

/// The network benchmark uses MPI on the hosts, so it says little about NCCL. On one node, it is rarely
/// needed.
bool calibrates_script(const Study& study, const ForecastRequest& forecast) {
  return std::ranges::any_of(study.points, [&](const Point& point) {
    return !point.script.shapes.empty() && point.placement.gpus == 0 &&
           (point.nodes > 1 || !forecast.ranks.empty());
  });
}

bool is_measured(const Point& point) { return !point.launches.empty(); }

/// Writes the report, tables and figures, and prints the results.
void publish_report(const Study& study, const std::string& folder) {
  const StudyReport report = study_report(study);
  const std::string files = write_report(study, report, folder);
  std::printf("%sresults  %s\n", terminal_text(report).c_str(), files.c_str());
  std::fflush(stdout);
}

}  // namespace

void open_study_folder(const std::string& folder) {
  std::error_code failure;
  fs::create_directories(folder, failure);
  if (!failure && (fs::exists(folder + "/scaling.json") ||
                   fs::exists(folder + "/jobs/" + trainer::kClaimFile) || fs::is_empty(folder, failure)))
    return;
  throw Error(Fault::config,
              "'" + folder + "' cannot be used for a scaling study: " +
                  (failure ? failure.message() : "the directory is not empty"),
              "choose another directory with --output");
}

std::unique_ptr<trainer::RunLock> claim_study_folder(const std::string& folder, bool patient) {
  constexpr double kEndsWithin_s = 180;  // a cancelled job may still be writing its report
  open_study_folder(folder);
  bool announced = false;
  for (const double began = now_s();; std::this_thread::sleep_for(std::chrono::seconds(2))) try {
      auto claim = std::make_unique<trainer::RunLock>();
      claim->take(folder);
      return claim;
    } catch (const Error& error) {
      if (error.fault() != Fault::busy) throw;
      if (patient && !std::exchange(announced, true)) std::fprintf(stderr, "waiting: %s\n", error.what());
      if (!patient || now_s() - began > kEndsWithin_s)
        throw Error(Fault::busy, error.what(),
                    "run the same command again when it has ended, or choose another --output");
    }
}

std::optional<Study> stored_study(const std::string& folder) {
  const std::string file = folder + "/scaling.json";
  return std::ifstream(file) ? std::optional(load_study(file)) : std::nullopt;
}

void merge_stored_study(const std::string& folder, bool queued, Study& study) {
  std::optional<Study> before = stored_study(folder);
  if (!before || (!queued && std::ranges::none_of(before->points, is_measured))) return;
  if (!before->script && !study.script)
    require_same_config(folder, before->config, study.config);
  else if (const std::string difference = script_difference(*before, study); !difference.empty())
    throw Error(Fault::config, "'" + folder + "' contains a different study: " + difference, kOtherDirectory);
  if (study.script && before->script)
    study.script->threads = std::max(study.script->threads, before->script->threads);
  const bool trained =
      std::ranges::any_of(before->points, [](const auto& point) { return !point.target_runs.empty(); });
  if (trained && (before->chooses != study.chooses || (study.script && before->target != study.target)))
    throw Error(
        Fault::config,
        "'" + folder + "' contains the trainings of a study with another target, or with or without --choose",
        kOtherDirectory);
  if (!before->training.empty() && (queued || trained || fs::exists(fs::path(folder) / kTrainingsDirectory)))
    require_same_config(folder, before->training, study.training);
  if (!before->launcher.empty() && before->launcher != study.launcher)
    throw Error(Fault::config,
                "'" + folder + "' contains a study launched with '" + before->launcher + "', not '" +
                    study.launcher + "'",
                kOtherDirectory);
  study.launcher = before->launcher;
  adopt_assumed_batches(study, *before);
  take_launches(*before, study);
  infer_scaling_mode(study);
  study.metric = before->metric;
  if (study.chooses) apply_choice_target(study);  // the tolerance may have changed
  study.machine = before->machine;
  study.parameters = before->parameters;
  study.min_efficiency = before->min_efficiency;
  study.separate_jobs = study.separate_jobs || before->separate_jobs;
  for (const std::string& note : before->notes) study.add_note(note);
}

int run_study(const Rounds& rounds, const ForecastRequest& forecast, const SignalWatch& signals,
              Study& study) {
  const std::string made =
      study.script ? "" : trainer::generate_missing_data(*rounds.config, *comm::make_self_world());
  if (!made.empty()) std::printf("%s\n", made.c_str());
  std::vector<Error> failures;
  const auto attempt = [&](const auto& work) {
    try {
      work();
    } catch (const Error& error) {
      failures.push_back(error);
    }
  };
  const auto is_kept = [&](const Point& point) { return rounds.covers(point) && is_measured(point); };
  if (rounds.minutes > 0 && std::ranges::any_of(study.points, is_kept))
    std::printf("keeping earlier launches: if imported modules or data have changed, use another --output\n");
  print_choice_plan(rounds, study);
  bool running = measure(rounds, signals, study, failures);
  int largest = 0;
  for (const Row& row : rows_of(study))
    if (rounds.covers(*row.point)) largest = std::max(largest, row.point->ranks);
  const auto write_interim_report = [&] {
    if (!running || largest == 0 || rounds.minutes <= 0) return;
    save_study(study, rounds.folder);
    static_cast<void>(write_report(study, study_report(study), rounds.folder));
  };
  attempt(write_interim_report);
  const bool calibrates =
      (!study.chooses || !forecast.ranks.empty()) && (!study.script || calibrates_script(study, forecast));
  if (running && largest > 0 && calibrates)
    attempt([&] { running = calibrate(rounds, signals, study, largest); });
  attempt([&] {
    study.network =
        forecast::merged_network(forecast::read_calibration(rounds.folder)).value_or(study.network);
  });
  const bool measured = !rows_of(study).empty();
  if (measured) attempt([&] { study.outlook = outlook_of(forecast, study, rounds.folder); });
  if (missing_trainings(rounds, study) > 0) attempt(write_interim_report);
  if (running) running = train_to_target(rounds, signals, study, failures);
  save_study(study, rounds.folder);
  if (measured || study.separate_jobs) publish_report(study, rounds.folder);
  if (!running) {
    std::printf("stopped by %s: run the same command again to resume\n", signals.name().c_str());
    return kStoppedExitCode;
  }
  if (!failures.empty()) throw Error(failures.front());
  if (rounds.only_ranks > 0) mark_job_complete(rounds);
  return 0;
}

}  // namespace lockstep::scaling
