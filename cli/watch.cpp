// lockstep watch RUN_DIR | JOB_ID [--once]
//
// Only reads files and asks Slurm, so that it works on a login node.
#include <algorithm>
#include <cmath>
#include <cstdio>
#include <filesystem>

#include "analysis/report/stored_run.h"
#include "analysis/report/watch/job_runs.h"
#include "analysis/report/watch/screen.h"
#include "analysis/report/watch/sweep_view.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "core/excerpt.h"
#include "core/system/host_clock.h"
#include "core/system/input_file.h"
#include "job/files/run_file_names.h"
#include "slurm/sweep.h"

namespace lockstep::cli {

namespace {

namespace watch = report::watch;

/// Limits the load on the Slurm controller.
constexpr double kSlurmQueryEvery_s = 20;

cxxopts::Options watch_usage() {
  cxxopts::Options options("lockstep watch",
                           "Shows the progress, the loss and the bottleneck of a run on one screen, until it "
                           "ends or you press q.\nSee docs/guides/performance.md.\n");
  options.positional_help("RUN_DIR | JOB_ID").show_positional_help();
  options.add_options()                                                                                    //
      ("run", "the directory of a run or sweep, or the ID of a Slurm job", cxxopts::value<std::string>())  //
      ("once", "print the screen once, as when the output is not a terminal")                              //
      ("interval", "seconds between updates", cxxopts::value<double>()->default_value("2"))                //
      ("total-steps", "the length of a script's own loop, for the ETA",
       cxxopts::value<std::int64_t>()->default_value("0"))  //
      ("h,help", "show this help");
  options.parse_positional({"run"});
  return options;
}

/// The run that a directory or a job ID refers to.
class WatchedRun {
 public:
  /// Throws Fault::config if it is neither a run directory nor a job that can be found.
  WatchedRun(const std::string& word, std::int64_t total_steps) : total_steps_(total_steps) {
    std::error_code unknown;
    if (report::is_run_directory(word) ||
        std::filesystem::exists(word + "/" + trainer::kSubmissionFile, unknown)) {
      directory_ = word;
      return;
    }
    if (!watch::is_job_id(word))
      throw Error(Fault::config, "'" + excerpt(word) + "' is neither a run directory nor a Slurm job ID",
                  "pass the directory that `lockstep run` or `lockstep train` printed, or an ID from squeue");
    given_job_ = word;
    ask_slurm(word);
    if (directory_.empty() && record_.state.empty())
      throw Error(Fault::config,
                  "cannot find job " + word + ": Slurm did not report it, and runs/ has no run of it",
                  "pass its run directory, or change to the directory from which it was submitted");
  }

  watch::RunView view() {
    watch::RunView view = view_with_job();
    // The logs of all ranks are read rarely, to spare a shared file system.
    constexpr double kLogsEvery_s = 30;
    if (view.of_script && (now_s() >= next_logs_s_ || watch::has_ended(view))) {
      mistakes_ = report::logged_mistakes(directory_);
      next_logs_s_ = now_s() + kLogsEvery_s;
    }
    view.mistakes = mistakes_;
    return view;
  }

 private:
  watch::RunView view_with_job() {
    watch::RunView view = watch::read_view(directory_, total_steps_);
    const std::string job = given_job_.empty() ? view.job : given_job_;
    if (!watch::is_job_id(job)) return view;
    const bool is_due = job != asked_job_ || now_s() - asked_s_ > kSlurmQueryEvery_s;
    if (is_due && view.state != watch::RunState::done) ask_slurm(job);
    if (directory_.empty() && record_.state != "PENDING") directory_ = watch::run_of_job(job, record_);
    if (view.directory != directory_) view = watch::read_view(directory_, total_steps_);
    // Another job may have continued the run since.
    const bool is_replaced = !view.job.empty() && view.job != record_.id && view.job != job && record_.over();
    if (!is_replaced) watch::add_job(job, record_, view);
    return view;
  }

  void ask_slurm(const std::string& job) {
    record_ = query_slurm_job(job).value_or(job == asked_job_ ? record_ : SlurmRecord());
    asked_job_ = job;
    asked_s_ = now_s();
    if (directory_.empty()) directory_ = watch::run_of_job(job, record_);
  }

  std::int64_t total_steps_;
  std::string directory_, given_job_, asked_job_;
  SlurmRecord record_;
  double asked_s_ = 0;
  std::vector<report::ScriptMistake> mistakes_;
  double next_logs_s_ = 0;
};

/// Prints the screen of what `read` returns. If `follows`, it first updates a full screen until that is over
/// or the user quits.
void show_state(const auto& read, const auto& is_over, const auto& screen_of, double interval_s,
                bool follows) {
  auto state = read();
  if (follows && !is_over(state)) {
    watch::FullScreen terminal;
    for (; !is_over(state); state = read()) {
      const watch::Display display = watch::current_display();
      terminal.draw(screen_of(state, display), display);
      if (!terminal.wait(interval_s)) break;
    }
  }
  watch::Display display = watch::current_display();
  display.rows = 0;
  std::fputs(watch::rendered(screen_of(state, display), display).c_str(), stdout);
}

/// Returns the directory of the sweep that `word` names, as a directory or as the ID of its job array; or
/// empty.
std::string named_sweep(const std::string& word) {
  if (!slurm::sweep_members(word).empty()) return word;
  if (word.contains('_') || !watch::is_job_id(word)) return "";
  for (const auto& run : directory_entries("runs"))
    if (run.string().ends_with("-" + word) && !slurm::sweep_members(run).empty()) return run;
  return "";
}

/// Shows the tasks of a sweep. A task that has no run directory yet counts as queued, because asking Slurm
/// would take one query per task.
void watch_sweep(const std::string& sweep, std::int64_t total_steps, double interval_s, bool follows) {
  const std::vector<std::string> members = slurm::sweep_members(sweep);
  const auto read_tasks = [&] {
    std::vector<watch::RunView> tasks;
    for (const std::string& member : members) {
      const std::string run = std::filesystem::path(sweep) / member;
      tasks.push_back(watch::read_view(run, total_steps));
      if (!report::is_run_directory(run)) tasks.back().state = watch::RunState::queued;
    }
    return tasks;
  };
  const auto is_over = [](const watch::RunView& task) {  // a stopped task is usually requeued
    return task.state == watch::RunState::done || task.state == watch::RunState::failed;
  };
  const auto all_over = [&](const auto& tasks) { return std::ranges::all_of(tasks, is_over); };
  const auto screen_of = [&](const auto& tasks, const watch::Display&) {
    return watch::sweep_screen(sweep, tasks);
  };
  show_state(read_tasks, all_over, screen_of, interval_s, follows);
}

int run_watch(Context& context) {
  const auto words = parse_words(watch_usage(), context);
  if (!words || !context.works_alone()) return 0;
  if (words->count("run") == 0)
    throw Error(Fault::config, "no run given", "run `lockstep watch RUN_DIR` or `lockstep watch JOB_ID`");
  const double interval_s = (*words)["interval"].as<double>();
  const auto total_steps = (*words)["total-steps"].as<std::int64_t>();
  if (!(interval_s >= 0.1)) throw Error(Fault::config, "--interval must be at least 0.1", "omit it for 2 s");
  if (total_steps < 0) throw Error(Fault::config, "--total-steps must not be negative", "omit it");

  const std::string word = path_word(*words, "run");
  const bool follows = words->count("once") == 0 && watch::is_interactive();
  if (const std::string sweep = named_sweep(word); !sweep.empty()) {
    watch_sweep(sweep, total_steps, interval_s, follows);
    return 0;
  }
  WatchedRun run(word, total_steps);
  show_state([&] { return run.view(); }, watch::has_ended, watch::screen_of, interval_s, follows);
  return 0;
}

}  // namespace

const Command kWatch{"watch", "show the progress and the bottleneck of a run or a Slurm job", run_watch};

}  // namespace lockstep::cli
