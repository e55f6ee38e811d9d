#include "analysis/check/verdict.h"

#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cmath>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <optional>
#include <set>

#include "analysis/check/comparison.h"
#include "analysis/check/report.h"
#include "analysis/check/trial.h"
#include "core/excerpt.h"
#include "core/system/exit_codes.h"
#include "core/system/input_file.h"
#include "core/system/launcher.h"
#include "core/system/subprocess.h"
#include "job/files/checkpoint_steps.h"
#include "job/files/run_file_names.h"

namespace lockstep::check {
namespace {

namespace fs = std::filesystem;
using trainer::NamedValues, trainer::RunOutcome;

constexpr int kSmallerBy = 8;  // divides the microbatch size if the device has run out of memory
/// Relative, for the results of an export. On a GPU, another process may choose other kernels.
constexpr double kExportTolerance = 1e-4;
constexpr double kProgressEveryS = 30;
constexpr const char* kOutputsFile = "/outputs.json";  // python/lockstep/_train/checks/outputs.py

/// The temporary directory of one check. The destructor removes it.
class CheckDirectory {
 public:
  CheckDirectory() {
    const char* const parent = environment_variable("TMPDIR");
    path_ = fs::absolute(parent != nullptr && *parent != '\0' ? parent : "/tmp") / "lockstep-check-XXXXXX";
    if (::mkdtemp(path_.data()) == nullptr)
      throw Error(Fault::config, "cannot create '" + path_ + "': " + std::strerror(errno),
                  "set TMPDIR to a writable directory with free space");
  }
  ~CheckDirectory() {
    std::error_code ignored;
    // A redirected process that outlives its launch, such as MPI's daemon, may still be changing the files.
    const std::string moved = path_ + ".removed";
    fs::remove_all(::rename(path_.c_str(), moved.c_str()) == 0 ? moved : path_, ignored);
  }
  CheckDirectory(const CheckDirectory&) = delete;
  CheckDirectory& operator=(const CheckDirectory&) = delete;
  [[nodiscard]] const std::string& path() const noexcept { return path_; }

 private:
  std::string path_;
};

/// Returns the last line of `file` that is not empty.
std::string final_line(const std::string& file) {
  std::ifstream lines = open_if_regular(file);
  std::string last;
  for (std::string line; read_line(lines, line);)
    if (!line.empty()) last = line;
  return last;
}

struct Difference {
  std::string first;   ///< describes the first result beyond kExportTolerance; empty if there is none
  double largest = 0;  ///< relative, among the results before that one
};

/// Compares each of the `expected` results with the one of the same name in `actual`.
Difference difference_of(const NamedValues& actual, const NamedValues& expected) {
  double largest = 0;
  for (const auto& [name, value] : expected) {
    const auto found = std::ranges::find(actual, name, &NamedValues::value_type::first);
    if (found == actual.end()) return {"no " + name, largest};
    const double relative = std::abs(found->second - value) / std::max(std::abs(value), kExportTolerance);
    if (std::isnan(value) != std::isnan(found->second) || relative > kExportTolerance)
      return {fmt::format("{} {:.6g} instead of {:.6g}", name, found->second, value), largest};
    largest = std::fmax(largest, relative);
  }
  return {"", largest};
}

/// Runs the items of one check in order, and adds their results to a Report.
class Verdict {
 public:
  Verdict(const Request& request, const SignalWatch& signals) : request_(request), signals_(signals) {}

  int print() {
    if (!request_.redirect_library.empty()) prepare_redirection();
    const RunOutcome training = launch_trial(run_);
    trial_ = read_trial(run_);
    if (!trial_.recipe.empty()) line("recipe", "", trial_.recipe);
    if (!trial_.evaluation.empty()) line("evaluate", "", trial_.evaluation);
    print_findings();
    if (!request_.replaced_rule.empty())
      line("skipped", "sync", request_.replaced_rule + " is not tested in one process; bulk replaces it");
    if (!trial_.hashes.empty()) {
      line("ok", "training", fmt::format("{} of {} steps", trial_.steps, trial_.planned_steps));
      if (succeeded("evaluation", training)) print_evaluation();
      check_export();
      check_resume();
      if (request_.extension == ".pt") check_against_reference();
    } else if (!succeeded("training", training)) {
      line("skipped", "", "evaluation, export and resume need a trained model");
    }
    print_job_commands();
    return interrupted() ? kStoppedExitCode : report_.conclude();
  }

 private:
  [[nodiscard]] bool interrupted() const { return !signals_.name().empty(); }

  /// After a stop signal, results are dropped, because they would only report the killed process.
  void add(const Item& item) {
    if (!interrupted()) report_.add(item);
  }
  void line(const std::string& level, const std::string& topic, const std::string& text) {
    add({level, topic, text});
  }
  void fail(const std::string& topic, const std::string& text, const std::string& hint) {
    add({"FAILED", topic, text, hint});
  }
  /// Returns whether the launch has succeeded. Otherwise prints its error under `topic`.
  bool succeeded(const std::string& topic, const RunOutcome& outcome) {
    if (outcome.status != "failed") return true;
    // The training loop ends its hints with the newest checkpoint, which is about to be removed.
    std::string hint = outcome.hint;
    const std::size_t separator = hint.rfind("; "), last = separator == std::string::npos ? 0 : separator;
    if ((topic == "training" || topic == "comparison") &&
        (hint.find("/checkpoints/", last) != std::string::npos ||
         hint.find("no step was completed", last) != std::string::npos ||
         hint.ends_with("no checkpoint was written yet")))
      hint.resize(last);
    add({"FAILED", topic, outcome.reason, hint, outcome.exit_code.value_or(kWrongExitCode)});
    return false;
  }

  /// Creates the copy-on-write view of the file system (redirect/overlay.h) that all launches share.
  /// python/lockstep/_launch.py enters the view.
  void prepare_redirection() const {
    print_if_unconfined();
    const fs::path work = fs::canonical(directory_.path());
    for (const char* layer : {"upper", "hidden"}) fs::create_directories(work / "trial" / layer);
    fs::create_symlink(request_.redirect_library, work / "liblockstep_redirect.so");
    ::setenv("LOCKSTEP_CHECK_DIRECTORY", work.c_str(), 1);
  }

  /// Prints the commands of a batch system that redirect/start.cpp has intercepted.
  void print_job_commands() {
    std::ifstream lines = open_if_regular(directory_.path() + "/commands");
    std::set<std::string> commands;
    for (std::string each; read_line(lines, each);) commands.insert(each);
    for (const std::string& each : commands)
      line("note", "jobs", "the model file called '" + each + "', which the check did not run");
  }

  /// Waits for the child, and shows the progress. Returns false if the child was killed at the time limit.
  bool await(Subprocess& child) const {
    const auto elapsed_s = [&] {
      return std::chrono::duration<double>(std::chrono::steady_clock::now() - began_).count();
    };
    bool in_time = true;
    for (double shown_s = elapsed_s(); !child.wait_for(0.05);) {
      in_time = elapsed_s() < 60 * request_.time_limit_min;
      if (interrupted() || !in_time) child.signal(SIGKILL);  // a trial has nothing worth saving
      if (elapsed_s() < shown_s + kProgressEveryS) continue;
      shown_s = elapsed_s();
      std::fprintf(stderr, "running   %.0f s of at most %g min\n", shown_s, request_.time_limit_min);
    }
    return in_time;
  }

  /// Runs `lockstep` with `arguments` and waits for it. Its output goes to a log file.
  [[nodiscard]] RunOutcome launch(const std::vector<std::string>& arguments) const {
    if (interrupted()) return {.status = "failed"};
    const std::string log = directory_.path() + "/output.log", error = directory_.path() + "/error.json";
    ::unlink(error.c_str());
    std::vector<std::string> command{
        "sh",  "-c", R"(export LOCKSTEP_ERROR_FILE="$0"; log=$1; shift; exec "$@" >"$log" 2>&1)",
        error, log,  request_.program};
    command.insert(command.end(), arguments.begin(), arguments.end());
    Subprocess child(command,
                     {.redirects = {{STDIN_FILENO, Subprocess::kDevNull}},
                      .own_group = arguments.front() == "train"});  // so that its ranks are killed too
    if (!await(child))
      return {.status = "failed",
              .reason = fmt::format("the check has not finished within {:g} min", request_.time_limit_min),
              .hint = "raise --time-limit, or pass a smaller model or dataset"};
    const int code = child.wait();
    if (code == 0) return {};
    const RunOutcome recorded = trainer::read_outcome(directory_.path(), "error.json");
    if (recorded.status == "failed") return recorded;
    return {.status = "failed",
            .exit_code = code,
            .reason = fmt::format("the process ended with exit code {} after printing '{}'", code,
                                  excerpt(final_line(log))),
            .hint = code == 128 + SIGKILL ? "if memory ran out, lower batch.microbatch or pass --ranks"
                                          : "`lockstep train --steps 5` shows the whole output"};
  }
  [[nodiscard]] RunOutcome launch_trial(const std::string& directory, const std::string& option = "") const {
    std::vector<std::string> arguments = request_.trial;
    arguments.push_back(directory);
    if (!option.empty()) arguments.push_back(option);
    return launch(arguments);
  }

  /// Prints the results of the checks before step 1, then the other warnings of the run.
  void print_findings() {
    std::vector<std::string> warnings = trial_.warnings;
    const auto checks = trainer::read_json_file(run_ + "/checks.json");
    if (checks.contains("findings")) {
      for (const auto& finding : checks.at("findings")) {
        const std::string text = finding.value("text", "");
        line(finding.value("level", ""), finding.value("topic", ""), text);
        std::erase(warnings, text);
      }
    }
    for (const std::string& warning : warnings) line("warning", "", warning);
  }

  void print_evaluation() {
    if (trial_.microbatches == 0) return line("note", "evaluation", "eval.split is none");
    if (!succeeded("evaluation", trial_.whole)) return;
    if (trial_.partial_samples == 0)
      return line("ok", "evaluation", "it runs, and the split has no partial last batch to test");
    const std::string batch = fmt::format("last partial batch of {} sample(s)", trial_.partial_samples);
    RunOutcome outcome = trial_.partial;
    outcome.reason = batch + ": " + outcome.reason;
    if (outcome.hint.empty())
      outcome.hint = "take the batch size from the batch, or skip evaluation with --set eval.split=none";
    if (succeeded("evaluation", outcome)) line("ok", "evaluation", batch);
  }

  /// Runs `lockstep eval` on as many samples as the trial has evaluated, and returns the results. If the
  /// command fails, prints its error and returns nothing.
  std::optional<NamedValues> evaluate(const std::string& weights) {
    const std::string shortened = fmt::format("eval.microbatches={}", trial_.microbatches);
    fs::remove(run_ + kOutputsFile);
    if (!succeeded("export", launch({"eval", run_, "--weights", weights, "--set", shortened}))) return {};
    NamedValues values;
    const auto stored = trainer::read_json_file(run_ + "/" + trainer::kEvaluationFile);
    if (stored.contains("eval")) trainer::JsonFields::read(stored.at("eval"), values);
    return values;
  }

  /// Returns checksums of the model's outputs in the last evaluate(); empty if they are unknown.
  [[nodiscard]] NamedValues evaluated_outputs() const {
    NamedValues sums;
    if (const auto stored = trainer::read_json_file(run_ + kOutputsFile); stored.is_object())
      trainer::JsonFields::read(stored, sums);
    return sums;
  }

  /// Exports the trained model, and checks that the file loads and gives the results of the run.
  void check_export() {
    const std::string name = "model" + request_.extension, file = directory_.path() + "/" + name;
    if (!succeeded("export", launch({"export", run_, file}))) return;
    if (trial_.values.empty()) {
      if (request_.extension != ".pt") return line("ok", "export", name + " is written");
      const std::string copy = directory_.path() + "/copy.pt";
      if (succeeded("export", launch({"export", file, copy, "--config", run_ + "/" + trainer::kConfigFile})))
        line("ok", "export", name + " loads back");
      return;
    }
    const auto exported = evaluate(file);
    if (!exported) return;
    Difference difference = difference_of(*exported, trial_.values);
    if (!difference.first.empty()) {
      // `lockstep eval` may see other samples than training did, so it evaluates the checkpoint too.
      const NamedValues exported_outputs = evaluated_outputs();
      const auto saved = evaluate(run_);
      if (!saved) return;
      difference = difference_of(*exported, *saved);
      const NamedValues outputs = evaluated_outputs();
      const bool same_outputs = !outputs.empty() && difference_of(exported_outputs, outputs).first.empty();
      if (!difference.first.empty() && same_outputs)
        return line("ok", "export",
                    name + " loads back, and computes the same outputs. It evaluates to " + difference.first +
                        ", because it has no Python attributes");
    }
    const std::string tolerance = fmt::format("tolerance {:g} %", 100 * kExportTolerance);
    if (difference.first.empty())
      return line("ok", "export",
                  fmt::format("{} loads back, and evaluates like the run (difference {:.2g} %, {})", name,
                              100 * difference.largest, tolerance));
    fail("export", fmt::format("{} loads back, but evaluates to {} ({})", name, difference.first, tolerance),
         "keep all state of the model in parameters and persistent buffers, and seed random evaluation data");
  }

  /// Resumes the trial from kResumeStep in a new process, and compares the final hashes.
  void check_resume() {
    if (trial_.steps <= kResumeStep) return line("skipped", "resume", "the run is too short");
    const fs::path checkpoints = trainer::checkpoints_of(run_);
    fs::remove(checkpoints / "latest");
    for (const std::int64_t step : trainer::steps_in(checkpoints))
      if (step > kResumeStep) fs::remove_all(checkpoints / trainer::step_name(step));
    if (!succeeded("resume", launch_trial(run_))) return;
    const std::string resumed =
        fmt::format("a run that resumes from step {} in a new process has ", kResumeStep);
    const std::string weights = fmt::format(" weights after step {}", trial_.steps);
    if (read_trial(run_).hashes == trial_.hashes)
      return line("ok", "resume", resumed + "bitwise the same" + weights + " as an uninterrupted one");

    // The checkpoint is at fault only if uninterrupted runs agree.
    fs::remove_all(run_);
    if (!succeeded("resume", launch_trial(run_))) return;
    if (read_trial(run_).hashes == trial_.hashes)
      return fail(
          "resume", resumed + "other" + weights + " than an uninterrupted one",
          "checkpoints do not store counters and random generators of the dataset or of the file; use "
          "the sample index, task.step, a buffer of the model, or the global generators");
    if (!trial_.deterministic)
      return line("skipped", "resume",
                  "it works, but even uninterrupted runs differ on this GPU; compare them with --set "
                  "train.reproducible=true");
    fail("resume", "it cannot be exact, because even two uninterrupted runs have different weights",
         "use the global generators of torch, numpy.random or random instead of unseeded ones or the clock");
  }

  /// Records a short run, and has python/lockstep/_reference compare it with a plain loop. An error of the
  /// recorded run counts only if the reference can take the same steps.
  void check_against_reference() {
    const std::string compared = directory_.path() + "/compared";
    fs::remove_all(run_);
    leave_allocation();
    RunOutcome recorded = record(compared, 1);
    if (recorded.exit_code == static_cast<int>(Fault::device)) recorded = record(compared, kSmallerBy);
    if (recorded.exit_code == static_cast<int>(Fault::device))
      return line("skipped", "comparison", "a run in f32 does not fit on the device");
    if (!succeeded("comparison", launch_trial(compared, "--compare"))) return;
    const auto finding = trainer::read_json_file(compared + kFindingFile);
    const std::string level = finding.value("level", "skipped"), text = finding.value("text", "");
    const std::string ranks = request_.has_mpirun ? "on two ranks" : "in short epochs";
    if (level == "FAILED") return fail("comparison", text, finding.value("hint", ""));
    if (level == "none")
      return line(
          "skipped", "comparison",
          ranks + ", the run does not start: " + recorded.reason.substr(0, recorded.reason.find('\n')));
    recorded.reason = fmt::format("{}, {}: {}", ranks, finding.value("last", ""), recorded.reason);
    if (level == "skipped" || succeeded("comparison", recorded)) line(level, "comparison", text);
    if (!request_.has_mpirun) line("skipped", "comparison", "two ranks need mpirun, which is not in PATH");
  }

  /// Trains until the recorder stops the run, and then resumes it until the recorder stops it again. Returns
  /// the error of a launch that ends otherwise.
  RunOutcome record(const std::string& directory, int smaller_by) {
    const int ranks = request_.has_mpirun ? 2 : 1;
    fs::remove_all(directory);
    fs::create_directory(directory);
    const ComparedRun run =
        plan_compared_run(*request_.config, request_.ranks, trial_,
                          {.ranks = ranks, .smaller_by = smaller_by, .directory = directory});
    std::ofstream(directory + "/config.yaml") << run.config;
    const std::vector<std::string> command{
        "train", directory + "/config.yaml", "-n", std::to_string(ranks), "--run-dir", directory + "/run"};
    ::setenv(kRecorderVariable, run.recorder.c_str(), 1);
    RunOutcome outcome = launch(command);
    if (outcome.exit_code == kStoppedExitCode)
      outcome = launch({"train", "--resume", "-n", std::to_string(ranks), "--run-dir", directory + "/run"});
    ::unsetenv(kRecorderVariable);
    return outcome.exit_code == kStoppedExitCode ? RunOutcome{} : outcome;
  }

  const Request& request_;
  const SignalWatch& signals_;
  std::chrono::steady_clock::time_point began_ = std::chrono::steady_clock::now();
  CheckDirectory directory_;
  std::string run_ = directory_.path() + "/run";
  Trial trial_;
  Report report_;
};

}  // namespace

int print_verdict(const Request& request, const SignalWatch& signals) {
  return Verdict(request, signals).print();
}

}  // namespace lockstep::check
