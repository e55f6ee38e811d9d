#include "trainer/run/outcome_file.h"

#include <algorithm>
#include <filesystem>
#include <system_error>
#include <utility>

#include "comm/shared_error.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "core/system/log.h"
#include "core/system/output.h"
#include "trainer/checkpoint/checkpoint_folder.h"
#include "trainer/files/line_file.h"
#include "trainer/files/run_file_names.h"
#include "trainer/files/run_lock.h"
#include "trainer/report/run_files.h"
#include "trainer/usage/usage_record.h"

namespace lockstep::trainer {

namespace {

/// Appended by core/cuda/check.cpp and by the Python package, whose errors cross the C API as text.
constexpr auto kContextLostMark = "(the CUDA context is lost)";

/// The error text of python/lockstep/_train/data/workers.py for a killed worker. The cause is usually the
/// out-of-memory killer.
constexpr auto kKilledWorkerMark = "a data worker was killed by SIGKILL";

/// The launch ID until the ranks have connected and agreed on one. python/lockstep/_launch.py knows it too.
constexpr auto kStartingLaunch = "starting";

/// Returns the fields that a Slurm job acts on, as KEY=VALUE lines. The batch scripts of earlier releases
/// cannot parse JSON.
std::string key_value_lines(const RunOutcome& outcome) {
  // The status is omitted during startup, because the job takes it as the sign that the ranks have connected.
  if (outcome.status == "running" && outcome.launch == kStartingLaunch) return "launch=starting\n";
  std::string lines = "status=" + outcome.status + "\n";
  if (outcome.exit_code) lines += "exit_code=" + std::to_string(*outcome.exit_code) + "\n";
  if (!outcome.failed_host.empty()) lines += "failed_host=" + outcome.failed_host + "\n";
  if (outcome.error.find(kContextLostMark) != std::string::npos) lines += "context_lost=true\n";
  if (outcome.script_exit) lines += "script_exit=true\n";
  if (outcome.reason == kMemoryStopReason || outcome.error.find(kKilledWorkerMark) != std::string::npos)
    lines += "needs_memory=true\n";
  return lines;
}

/// Shortens the messages, such as a traceback, until the JSON has at most `room` bytes or they are empty.
std::string outcome_json(RunOutcome outcome, std::size_t room) {
  std::string text = JsonFields::text(outcome);
  while (text.size() > room) {
    std::string* longest = std::max({&outcome.reason, &outcome.error, &outcome.hint},
                                    [](const auto* a, const auto* b) { return a->size() < b->size(); });
    if (longest->empty()) break;
    longest->resize(longest->size() * 3 / 4);
    text = JsonFields::text(outcome);
  }
  return text;
}

/// The old content must not stay, because it is false. `text_for` gets the number of bytes that fit.
void store_outcome(const std::string& path, const std::function<std::string(std::size_t)>& text_for) {
  const std::string text = text_for(std::string::npos);
  std::error_code failure = replace_file(path, text);
  if (!failure || overwrite_in_place(path, text_for)) return;
  // A copy-on-write file system cannot overwrite either, but removing a file frees space there.
  if (std::error_code ignored; std::filesystem::remove(path, ignored)) failure = replace_file(path, text);
  if (failure) log::warn("cannot write {}: {}", path, failure.message());
}

void write_start_error(const std::string& directory, const Error& error) {
  RunOutcome outcome = failed_outcome(error);
  outcome.launch = kStartingLaunch;
  write_outcome_files(directory, std::move(outcome), {});
}

std::string host_of_current_failure() {
  try {
    throw;
  } catch (const comm::SharedError& error) {
    return error.host();
  } catch (const Error&) {
    return this_host();
  }
}

}  // namespace

void write_outcome_files(const std::string& directory, RunOutcome outcome, RunStatus at) {
  if (at.step == 0) {  // this process ran no step, so the checkpoint of an earlier one counts
    const auto step = newest_step(checkpoints_of(directory));
    at = step ? RunStatus{*step, checkpoint_name(*step)} : RunStatus{};
  }
  const auto job = read_slurm_job();
  outcome.step = at.step;
  outcome.checkpoint = at.checkpoint;
  outcome.save_s = at.save_s;
  outcome.job = job ? job->id : "";
  if (outcome.host.empty()) outcome.host = this_host();
  store_outcome(directory + "/" + kOutcomeFile,
                [&](std::size_t room) { return outcome_json(outcome, room); });
  // This file is written last, because the job may end the launch as soon as it sees the file.
  store_outcome(directory + "/" + kOutcomeLinesFile,
                [&](std::size_t /*room*/) { return key_value_lines(outcome); });
}

void mark_starting(const std::string& directory) {
  // A launch that has not ended may be alive. Any other no longer writes the file, so no lock is needed.
  const RunOutcome recorded = read_outcome(directory);
  if (!recorded.status.empty() && (recorded.status != "running" || recorded.launch == kStartingLaunch))
    open_outcome(directory, kStartingLaunch);
}

void write_start_failure(const std::string& directory, const Error& error, MayLock may_lock) noexcept {
  if (directory.empty()) return;
  try {
    const RunOutcome recorded = read_outcome(directory);
    if (recorded.launch == kStartingLaunch) {
      if (recorded.status == "running") write_start_error(directory, error);
    } else if (may_lock == MayLock::yes) {
      std::filesystem::create_directories(directory);
      RunLock lock;
      lock.take(directory);
      write_start_error(directory, error);
    }
  } catch (const std::exception& failure) {
    log::warn("cannot record the outcome of the run: {}", failure.what());
  }
}

void open_outcome(const std::string& directory, const std::string& launch) {
  write_outcome_files(directory, {.status = "running", .launch = launch}, {});
}

void write_outcome(const std::string& directory, const Outcome& outcome, const RunStatus& at) {
  write_outcome_files(
      directory, {.status = outcome.end.status, .exit_code = outcome.exit_code, .reason = outcome.reason},
      at);
}

bool write_failure(const std::string& directory, const RunStatus& at, const std::string& launch,
                   const std::string& lost_host) noexcept {
  if (directory.empty()) return true;
  try {
    const RunOutcome recorded = read_outcome(directory);
    const bool has_launch = recorded.status == "running" || recorded.status == "failed";
    if (!has_launch || recorded.launch != launch) return true;
    if (recorded.status == "failed") {
      if (at.checkpoint == checkpoint_name(at.step) && at.checkpoint != recorded.checkpoint)
        write_outcome_files(directory, recorded, {at.step, at.checkpoint, recorded.save_s});
      return false;
    }
    const Error error = comm::current_error();
    RunOutcome outcome = failed_outcome(error);
    outcome.launch = launch;
    outcome.failed_host = error.fault() == Fault::unfit ? host_of_current_failure() : lost_host;
    write_outcome_files(directory, std::move(outcome), at);
  } catch (const std::exception& error) {
    log::warn("cannot record the outcome of the run: {}", error.what());
  }
  return true;
}

}  // namespace lockstep::trainer
