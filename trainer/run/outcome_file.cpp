#include "trainer/run/outcome_file.h"

#include <system_error>
#include <utility>

#include "comm/shared_error.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "core/system/log.h"
#include "core/system/output.h"
#include "trainer/checkpoint/checkpoint_folder.h"
#include "trainer/report/run_files.h"

namespace lockstep::trainer {

namespace {

/// Appended by core/cuda/check.cpp and by the Python package, whose errors cross the C API as text.
constexpr auto kContextLostMark = "(the CUDA context is lost)";

/// The fields on which the batch script acts, which cannot parse JSON.
std::string key_value_lines(const RunOutcome& outcome) {
  std::string lines = "status=" + outcome.status + "\n";
  if (outcome.exit_code) lines += "exit_code=" + std::to_string(*outcome.exit_code) + "\n";
  if (!outcome.failed_host.empty()) lines += "failed_host=" + outcome.failed_host + "\n";
  if (outcome.error.find(kContextLostMark) != std::string::npos) lines += "context_lost=true\n";
  return lines;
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
  std::error_code failure = replace_file(directory + "/outcome.json", JsonFields::text(outcome));
  // Second, because the script may end the job as soon as it sees this file.
  if (!failure) failure = replace_file(directory + "/.outcome", key_value_lines(outcome));
  if (failure) log::warn("cannot write outcome.json or .outcome in {}: {}", directory, failure.message());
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
