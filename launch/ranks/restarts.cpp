#include "launch/ranks/restarts.h"

#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <optional>
#include <utility>

#include "core/error.h"
#include "core/system/exit_codes.h"
#include "core/system/input_file.h"
#include "job/report/run_status.h"
#include "job/usage/memory_text.h"
#include "job/usage/usage_summary.h"
#include "launch/ranks/signal_queue.h"
#include "launch/ranks/supervisor.h"
#include "launch/relaunch/job_files.h"
#include "launch/relaunch/job_machine.h"

namespace lockstep::launch {

namespace {

void print_restart_line(const std::string& line) { write_fully(STDERR_FILENO, "lockstep: " + line + "\n"); }

class TrainingLaunches {
 public:
  TrainingLaunches(LaunchCommand launch, std::vector<std::string> command, const TrainingCommand& training)
      : launch_(std::move(launch)), command_(std::move(command)), training_(training) {
    id_ = fmt::format("{:.3f}-{}", trainer::unix_time_s(), ::getpid());
    launch_.of_ranks[trainer::kCommandVariable] = id_;
    launch_.of_ranks[trainer::kMaxRestartsVariable] = std::to_string(training.max_restarts);
  }

  LaunchEnd launch() {
    return supervise(launch_, command_, true, [this](const RankReport& killed) {
      const std::string run = find_run();
      return run.empty() ? "" : trainer::explain_kill(run, killed.host, {.rank = killed.rank});
    });
  }

  /// Launches the ranks until the state machine ends the run, and returns the exit code. All nodes count as
  /// one node that always responds, so only the actions `train` and `exit` need handling.
  int launch_until_the_end() {
    JobMachine machine({.is_script = training_.is_script, .max_restarts = training_.max_restarts}, {"local"});
    for (Event event;;) {
      if (files_) event.run = files_->state();
      const Action action = machine.next(event);
      if (event.launch.code != 0 && !event.stop_requested)
        for (const std::string& line : action.log) print_restart_line(line);
      if (action.kind == Action::Kind::exit) return end(action.code);
      if (action.kind != Action::Kind::train) continue;
      if (machine.relaunches() > 0)
        print_restart_line(fmt::format("restart {} of {}", machine.relaunches(), training_.max_restarts));
      launch_.of_ranks["LOCKSTEP_RELAUNCH"] = std::to_string(machine.relaunches());
      event = launch_and_inspect();
    }
  }

 private:
  Event launch_and_inspect() {
    LaunchEnd end;
    try {
      end = launch();
    } catch (const Error& error) {  // the launcher has died before any rank has reported
      if (error.fault() != Fault::communication) throw;
      print_restart_line(error.what());
      end.code = error.exit_code();
    }
    if (!files_) continue_in(find_run());
    LaunchResult result = run_.empty() ? LaunchResult() : recorded_result(run_);
    // The supervisor's exit code is reliable, so it overrides the result that the ranks have recorded.
    if (result.code != end.code) result = {.code = end.code, .status = end.code == 0 ? "done" : "running"};
    if (end.code == 0) result.status = "done";
    result.failed_host.clear();
    return {.stop_requested = end.was_signalled, .launch = result};
  }

  /// Returns the run directory in which the ranks have recorded this command, or an empty string if they did
  /// not get that far.
  [[nodiscard]] std::string find_run() const {
    const auto is_own = [&](const std::string& run) {
      const auto usage = trainer::read_node_usage(run);
      return usage && usage->command == id_;
    };
    if (!run_.empty()) return run_;
    if (const std::string& given = training_.run_directory; !given.empty()) return is_own(given) ? given : "";
    for (const auto& run : directory_entries("runs"))
      if (is_own(run)) return run;
    return "";
  }

  /// Changes the command so that later launches resume the run in `run`. If `run` is empty, they repeat the
  /// command unchanged.
  void continue_in(const std::string& run) {
    if (run.empty()) return;
    run_ = run;
    const std::string checkpoints = training_.checkpoints.empty() ? run : training_.checkpoints;
    files_.emplace(run, training_.is_script ? checkpoints : "");
    if (training_.run_directory.empty()) command_.insert(command_.begin() + 2, {"--run-dir", run});
    if (!training_.is_script) command_.insert(command_.begin() + 2, "--resume");
  }

  /// Prints the job's resource usage after a failure, and returns `code`. Ranks that finish or stop normally
  /// print the usage themselves.
  [[nodiscard]] int end(int code) const {
    if (code != 0 && code != kStoppedExitCode && !run_.empty())
      for (const std::string& line : trainer::failed_job_usage(run_, "")) print_restart_line(line);
    return code;
  }

  LaunchCommand launch_;
  std::vector<std::string> command_;
  const TrainingCommand& training_;
  std::string id_;
  std::string run_;
  std::optional<JobFiles> files_;
};

}  // namespace

int supervise_training(LaunchCommand launch, std::vector<std::string> command,
                       const TrainingCommand& training) {
  TrainingLaunches launches(std::move(launch), std::move(command), training);
  return training.max_restarts > 0 ? launches.launch_until_the_end() : launches.launch().code;
}

}  // namespace lockstep::launch
