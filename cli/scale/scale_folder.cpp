#include "cli/scale/scale_folder.h"

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <thread>
#include <utility>

#include "cli/scale/scale_target.h"
#include "core/system/host_clock.h"
#include "tools/scaling/plan.h"
#include "tools/scaling/study_report.h"
#include "trainer/builtin/config_schema.h"

namespace lockstep::cli {

namespace {

namespace fs = std::filesystem;

constexpr const char* kOtherDirectory = "choose another directory with --output, or delete this one";

/// Job options may change: a longer time limit, another account. So may data.generate, which only matters
/// while the data is missing.
void require_same_config(const std::string& folder, const std::string& before, const std::string& now) {
  const auto parsed = [&](const std::string& text) {
    return Config::parse(text, folder + "/scaling.json", {}, trainer::config_schema());
  };
  for (const std::string& change : parsed(now).changes_since(parsed(before)))
    if (!change.starts_with("slurm.") && !change.starts_with("data.generate "))
      throw Error(Fault::config, "'" + folder + "' contains a study with different settings: " + change,
                  kOtherDirectory);
}

}  // namespace

void open_study_folder(const std::string& folder) {
  std::error_code refusal;
  fs::create_directories(folder, refusal);
  if (!refusal && (fs::exists(folder + "/scaling.json") || fs::exists(folder + "/jobs/.claim") ||
                   fs::is_empty(folder, refusal)))
    return;
  throw Error(Fault::config,
              "'" + folder + "' cannot be used for a scaling study: " +
                  (refusal ? refusal.message() : "the directory is not empty"),
              "choose another directory with --output");
}

std::unique_ptr<trainer::RunLock> claim_study_folder(const std::string& folder, bool patient) {
  constexpr double kEndsWithin_s = 180;  // a cancelled job may still be writing its report
  open_study_folder(folder);
  bool told = false;
  for (const double began = now_s();; std::this_thread::sleep_for(std::chrono::seconds(2))) try {
      auto claim = std::make_unique<trainer::RunLock>();
      claim->take(folder);
      return claim;
    } catch (const Error& error) {
      if (error.fault() != Fault::busy) throw;
      if (patient && !std::exchange(told, true)) std::fprintf(stderr, "waiting: %s\n", error.what());
      if (!patient || now_s() - began > kEndsWithin_s)
        throw Error(Fault::busy, error.what(),
                    "run the same command again when it has ended, or choose another --output");
    }
}

std::optional<scaling::Study> stored_study(const std::string& folder) {
  const std::string file = folder + "/scaling.json";
  std::ifstream in(file);
  if (!in) return std::nullopt;
  return scaling::read_study({std::istreambuf_iterator<char>(in), {}}, file);
}

void take_earlier(const std::string& folder, bool queued, scaling::Study& study) {
  const std::optional<scaling::Study> before = stored_study(folder);
  const auto measured = [](const scaling::Point& point) { return !point.launches.empty(); };
  if (!before || (!queued && std::ranges::none_of(before->points, measured))) return;
  require_same_config(folder, before->config, study.config);
  const bool trained =
      std::ranges::any_of(before->points, [](const auto& point) { return !point.target_runs.empty(); });
  if (!before->training.empty() && (queued || trained || fs::exists(fs::path(folder) / kTrainingsDirectory)))
    require_same_config(folder, before->training, study.training);
  if (!before->launcher.empty() && before->launcher != study.launcher)
    throw Error(Fault::config,
                "'" + folder + "' contains a study launched with '" + before->launcher + "', not '" +
                    study.launcher + "'",
                kOtherDirectory);
  study.launcher = before->launcher;
  scaling::take_launches(*before, study);
  study.machine = before->machine;
  study.min_efficiency = before->min_efficiency;
  study.separate_jobs = study.separate_jobs || before->separate_jobs;
  for (const std::string& note : before->notes) study.add_note(note);
}

void publish_report(const scaling::Study& study, const std::string& folder) {
  const scaling::StudyReport report = scaling::study_report(study);
  const std::string files = scaling::write_report(study, report, folder);
  std::printf("%sresults  %s, scaling.json\n", scaling::terminal_text(report).c_str(), files.c_str());
  std::fflush(stdout);
}

}  // namespace lockstep::cli
