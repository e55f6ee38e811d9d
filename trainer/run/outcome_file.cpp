#include "trainer/run/outcome_file.h"

#include <fstream>
#include <new>
#include <stdexcept>
#include <system_error>
#include <utility>

#include "comm/collectives.h"
#include "core/error.h"
#include "core/json_text.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "core/system/log.h"
#include "core/system/output.h"
#include "trainer/checkpoint/checkpoint_folder.h"

namespace lockstep::trainer {

namespace {

using Json = nlohmann::ordered_json;

std::string place_of(const std::string& directory) { return directory + "/outcome.json"; }

/// A full disk costs the file, not the run.
void write(const std::string& directory, Json outcome) {
  const auto job = read_slurm_job();
  outcome.emplace("host", this_host());
  outcome["job"] = job ? job->id : "";
  const std::error_code failure = replace_file(place_of(directory), outcome.dump(2) + "\n");
  if (failure) log::warn("cannot write {}: {}", place_of(directory), failure.message());
}

/// What an earlier process left.
RunStatus kept_in(const std::string& directory) {
  const auto step = newest_step(checkpoints_of(directory));
  if (!step) return {};
  return {*step, checkpoint_name(*step)};
}

/// `at` is empty where this process did no step.
Json outcome_json(const std::string& directory, const std::string& status, const Json& exit_code,
                  const std::string& reason, RunStatus at) {
  if (at.step == 0) at = kept_in(directory);
  return {{"status", status}, {"exit_code", exit_code},      {"reason", reason},
          {"step", at.step},  {"checkpoint", at.checkpoint}, {"save_s", at.save_s}};
}

/// The exit code that the program will end with, and why, by the error that is being handled.
std::pair<int, std::string> current_failure() {
  try {
    throw;
  } catch (const Error& error) {
    return {error.exit_code(), std::string(fault_name(error.fault())) + " error: " + error.what()};
  } catch (const std::bad_alloc&) {
    return {static_cast<int>(Fault::device), "out of memory"};
  } catch (const std::length_error&) {
    return {static_cast<int>(Fault::device), "out of memory"};
  } catch (const std::exception& error) {
    return {static_cast<int>(Fault::internal), std::string("internal error: ") + error.what()};
  }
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

void open_outcome(const std::string& directory, const std::string& launch) {
  Json outcome = outcome_json(directory, "running", nullptr, "", {});
  outcome["launch"] = launch;
  write(directory, outcome);
}

void write_outcome(const std::string& directory, const Outcome& outcome, const RunStatus& at) {
  write(directory, outcome_json(directory, outcome.end.status, outcome.exit_code, outcome.reason, at));
}

bool write_failure(const std::string& directory, const RunStatus& at, const std::string& launch,
                   const std::string& lost_host) noexcept {
  if (directory.empty()) return true;
  try {
    const auto [code, reason] = current_failure();
    std::ifstream file(place_of(directory));
    Json now = parse_json<Json>(std::string(std::istreambuf_iterator<char>(file), {}));
    if (!now.is_object() || now.value("launch", Json()) != launch) return true;
    if (now.at("status") == "failed") {
      if (at.checkpoint != checkpoint_name(at.step) || now.at("checkpoint") == at.checkpoint) return false;
      now.update({{"step", at.step}, {"checkpoint", at.checkpoint}});
      write(directory, now);
      return false;
    }
    Json outcome = outcome_json(directory, "failed", code, reason, at);
    outcome["launch"] = launch;
    outcome["failed_host"] = code == static_cast<int>(Fault::unfit) ? host_of_current_failure() : lost_host;
    write(directory, outcome);
  } catch (const std::exception& error) {
    log::warn("cannot record the outcome of the run: {}", error.what());
  }
  return true;
}

}  // namespace lockstep::trainer
