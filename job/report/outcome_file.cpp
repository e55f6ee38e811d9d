#include "job/report/outcome_file.h"

#include <algorithm>
#include <filesystem>
#include <system_error>
#include <utility>

#include "comm/shared_error.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "core/system/log.h"
#include "core/system/output.h"
#include "job/files/checkpoint_steps.h"
#include "job/files/line_file.h"
#include "job/files/run_file_names.h"
#include "job/files/run_lock.h"
#include "job/report/run_files.h"

namespace lockstep::trainer {

namespace {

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

/// The old content must not stay, because it is false.
void store_outcome(const std::string& path, const RunOutcome& outcome) {
  const auto text_for = [&](std::size_t room) { return outcome_json(outcome, room); };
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
  write_outcome(directory, std::move(outcome), {});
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

void write_outcome(const std::string& directory, RunOutcome outcome, RunStatus at) {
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
  store_outcome(directory + "/" + kOutcomeFile, outcome);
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
  write_outcome(directory, {.status = "running", .launch = launch}, {});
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
        write_outcome(directory, recorded, {at.step, at.checkpoint, recorded.save_s});
      return false;
    }
    const Error error = comm::current_error();
    RunOutcome outcome = failed_outcome(error);
    outcome.launch = launch;
    outcome.failed_host = error.fault() == Fault::unfit ? host_of_current_failure() : lost_host;
    write_outcome(directory, std::move(outcome), at);
  } catch (const std::exception& error) {
    log::warn("cannot record the outcome of the run: {}", error.what());
  }
  return true;
}

}  // namespace lockstep::trainer
